"""Implements `novacron sink`: which log servers and streams of NATS get history."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from pathlib import Path
from typing import Any

import click

from controlplane.cli.core import output as out
from controlplane.cli.core.client import path_of
from controlplane.cli.core.invocation import (
    Invocation,
    SinceOption,
    for_each,
    output_option,
    pass_invocation,
)
from controlplane.cli.core.named_resources import add_resource_commands
from controlplane.cli.core.output import Format, Table
from controlplane.cli.core.passwords import read_password
from controlplane.cli.identity.field_errors import naming_options
from controlplane.cli.vm.options import Size
from controlplane.cli.webhooks.webhook import print_warnings, problem_of
from sdk.views.webhook import DeliveryView, EventSinkView
from shared.text.units import MIB

_OPTION_OF_POINTER = {
    "/url": "URL",
    "/kinds": "--kind",
    "/objects": "--object",
    "/tenants": "--of-tenant",
    "/only": "--only",
    "/user": "--user",
    "/password": "--password-file",
    "/stream": "--stream",
    "/max_bytes": "--max-size",
    "/max_days": "--max-days",
}


# Its name is that of the collection in the API.
@click.group("event-sink")
def sink() -> None:
    """Forward events to syslog or NATS JetStream. Syslog also gets audit records."""


@sink.command("create")
@click.argument("name", metavar="SINK")
@click.argument("url", metavar="URL")
@click.option(
    "--kind",
    "kinds",
    metavar="KIND",
    multiple=True,
    help="Send only this kind, such as 'vm.*'; repeatable.",
)
@click.option(
    "--object", "objects", metavar="NAME", multiple=True, help="Filter by this object; repeatable."
)
@click.option(
    "--of-tenant",
    "tenants",
    metavar="NAME",
    multiple=True,
    help="Filter by this tenant; repeatable.",
)
@click.option(
    "--only",
    type=click.Choice(("events", "audit")),
    help="syslog: send only events or only audit records.",
)
@click.option("--user", metavar="NAME", help="NATS: log in as this user.")
@click.option(
    "--password-file",
    type=click.Path(dir_okay=False, allow_dash=True, path_type=Path),
    help="NATS: file with the user's password, - for standard input.  [default: ask]",
)
@click.option(
    "--stream", metavar="NAME", help="NATS: stream name.  [default: novacron-CLUSTER-SINK]"
)
@click.option(
    "--max-size", type=Size("MiB"), help="NATS: size limit of a new stream.  [default: 1GiB]"
)
@click.option(
    "--max-days", type=int, metavar="N", help="NATS: retention of a new stream.  [default: 7]"
)
@output_option
@pass_invocation
def create(
    invocation: Invocation,
    /,
    password_file: Path | None,
    max_size: int | None,
    form: str | None,
    **body: Any,
) -> None:
    """Create a sink for new events and audit records.

    URL is syslog://HOST[:PORT] or nats://HOST[:PORT], both with TLS. On loopback, syslog+tcp:// and
    nats+tcp:// work without TLS. Test the sink with `novacron sink test SINK`.
    """
    output = invocation.output(form)
    if password_file is not None or (body["user"] and body["url"].startswith("nats")):
        body["password"] = read_password(invocation.terminal, password_file)
    body["max_bytes"] = None if max_size is None else max_size * MIB
    with naming_options(_OPTION_OF_POINTER):
        answer = invocation.client.post(path_of("event-sinks"), body)
    made = answer.decode(EventSinkView)
    if output.form is Format.JSON:
        output.json(answer.body)
    elif output.form is Format.NAME:
        output.names([made.name])
    else:
        output.line(f"{made.name} created: {_entries(made)} go to {_destination(made)}")
    print_warnings(invocation, made.delivery)


@sink.command("test")
@click.argument("names", metavar="SINK...", nargs=-1, required=True)
@pass_invocation
def send_test(invocation: Invocation, names: tuple[str, ...]) -> None:
    """Send a syslog test message, or check a NATS stream.

    If the test succeeds, pending messages are sent immediately.
    """

    def send(name: str) -> None:
        answer = invocation.client.post(path_of("event-sinks", name, "actions", "test"), {})
        seen = answer.decode(EventSinkView)
        result = "is ready" if seen.stream else "received the test message"
        invocation.terminal.print(f"{name}: {_destination(seen)} {result}")
        print_warnings(invocation, seen.delivery)

    for_each(names, send)


@sink.command("replay")
@click.argument("name", metavar="SINK")
@click.option(
    "--since",
    type=SinceOption(),
    required=True,
    help="Start time, such as 2h or 2026-03-02T10:00Z.",
)
@pass_invocation
def replay(invocation: Invocation, name: str, since: dict[str, object]) -> None:
    """Resend everything since a given time to syslog."""
    answer = invocation.client.post(path_of("event-sinks", name, "actions", "replay"), since)
    seen = answer.decode(EventSinkView)
    invocation.terminal.print(f"{name}: resending {_entries(seen)} since that time")


def _entries(seen: EventSinkView) -> str:
    words = ("events",) * seen.events + ("audit records",) * seen.audit
    named = (("kind", seen.kinds), ("object", seen.objects), ("tenant", seen.tenants))
    filters = "; ".join(f"{word} {','.join(values)}" for word, values in named if values)
    return " and ".join(words) + (f" ({filters})" if filters else "")


def _destination(seen: EventSinkView) -> str:
    return f"the stream {seen.stream} at {seen.url}" if seen.stream else seen.url


def _table(sinks: Sequence[EventSinkView], now: datetime) -> Table:
    def row(each: EventSinkView) -> tuple[str, ...]:
        delivery = each.delivery or DeliveryView()
        since = f" for {out.age(delivery.since, now)}" if delivery.since else ""
        return (
            each.name,
            _entries(each),
            each.url,
            f"{delivery.phase}{since}",
            out.age(delivery.behind_since, now),
            problem_of(delivery) or out.NOTHING,
        )

    return Table(("NAME", "RECEIVES", "URL", "STATE", "BEHIND", "PROBLEM"), tuple(map(row, sinks)))


def _fields(seen: EventSinkView) -> list[tuple[str, str]]:
    delivery = seen.delivery or DeliveryView()
    since = f" since {out.stamp(delivery.since)}" if delivery.since else ""
    behind = delivery.behind_since and f"pending since {out.stamp(delivery.behind_since)}"
    fields = {
        "Name": seen.name,
        "Id": seen.id,
        "Receives": _entries(seen),
        "URL": seen.url,
        "User": seen.user,
        "Stream": seen.stream,
        "Subject": seen.subject,
        "Initial limits": seen.stream
        and f"at most {out.size(seen.max_bytes)}, {seen.max_days} days",
        "State": f"{delivery.phase}{since}",
        "Problem": problem_of(delivery),
        "Behind": behind or out.NOTHING,
        "Created": out.stamp(seen.created_at),
    }
    return [(label, text) for label, text in fields.items() if text]


add_resource_commands(
    sink,
    "sink",
    EventSinkView,
    _table,
    _fields,
    delete_help="Delete sinks. Their NATS streams are kept.",
)

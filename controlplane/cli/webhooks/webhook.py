"""Implements `novacron webhook`: which programs and chats get events."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime

import click

from controlplane.cli.core import output as out
from controlplane.cli.core.client import Response, path_of
from controlplane.cli.core.command_tree import example
from controlplane.cli.core.invocation import (
    Invocation,
    SinceOption,
    for_each,
    output_option,
    pass_invocation,
)
from controlplane.cli.core.named_resources import add_resource_commands
from controlplane.cli.core.output import Format, Output, Table
from sdk.views.webhook import DeadLetterList, DeliveryView, WebhookView
from shared.text.text_files import read_given

_secret_option = click.option(
    "--secret-file",
    metavar="FILE",
    help="File with the signing secret; - reads stdin.  [default: generate one]",
)


@click.group()
def webhook() -> None:
    """Send events to HTTP endpoints and chats."""


@example("Send all VM events to a URL", "cmdb https://cmdb.example.com/novacron --kind 'vm.*'")
@webhook.command("create")
@click.argument("name", metavar="WEBHOOK")
@click.argument("url", metavar="URL")
@click.option(
    "--kind",
    "kinds",
    metavar="KIND",
    multiple=True,
    help="Send only this kind, such as 'vm.*'; repeatable.",
)
@click.option(
    "--object",
    "objects",
    metavar="NAME",
    multiple=True,
    help="Send only events for this ID or name; the name need not exist yet. Repeatable.",
)
@click.option("--cluster", is_flag=True, help="Send the events of all tenants and of the cluster.")
@click.option(
    "--form",
    "shape",
    type=click.Choice(("standard", "chat", "teams")),
    default="standard",
    show_default=True,
    help="Message format: signed JSON, text for a chat, or cards for Microsoft Teams.",
)
@_secret_option
@output_option
@pass_invocation
def create(
    invocation: Invocation,
    name: str,
    url: str,
    kinds: tuple[str, ...],
    objects: tuple[str, ...],
    cluster: bool,
    shape: str,
    secret_file: str | None,
    form: str | None,
) -> None:
    """Create a webhook and print its signing secret. It receives the tenant's new events.

    Test it with `novacron webhook test WEBHOOK`.
    """
    output = invocation.output(form)
    body = {"name": name, "url": url, "kinds": kinds, "objects": objects, "cluster": cluster}
    body |= {"form": shape, **_given_secret(secret_file)}
    answer = invocation.client.post(path_of("webhooks"), body)
    made = answer.decode(WebhookView)
    events = f"events ({_filters(made)})" if kinds or objects else "all events"
    line = f"{name} created: {events} of the {'cluster' if cluster else 'tenant'} go to {made.url}"
    is_made = shape == "standard" and secret_file is None
    _print(invocation, output, answer, line, has_secret=is_made)
    print_warnings(invocation, made.delivery)


@webhook.command("test")
@click.argument("names", metavar="WEBHOOK...", nargs=-1, required=True)
@pass_invocation
def send_test(invocation: Invocation, names: tuple[str, ...]) -> None:
    """Send a test message.

    If the test succeeds, pending events are sent immediately, even if a 410 response had stopped
    delivery.
    """

    def send(name: str) -> None:
        answer = invocation.client.post(path_of("webhooks", name, "actions", "test"), {})
        seen = answer.decode(WebhookView)
        invocation.terminal.print(f"{name}: test message delivered to {seen.url}")
        print_warnings(invocation, seen.delivery)

    for_each(names, send)


@webhook.command("replay")
@click.argument("name", metavar="WEBHOOK")
@click.argument("events", metavar="[EVENT]...", nargs=-1)
@click.option(
    "--since",
    type=SinceOption(),
    help="All events since this time, such as 2h or 2026-03-02T10:00Z.",
)
@click.option("--dead-letters", is_flag=True, help="All dead letters.")
@pass_invocation
def replay(
    invocation: Invocation,
    name: str,
    events: tuple[str, ...],
    since: dict[str, object] | None,
    dead_letters: bool,
) -> None:
    """Resend events with their original IDs. Select them by ID, --since or --dead-letters."""
    if sum(map(bool, (events, since, dead_letters))) != 1:
        raise click.UsageError("specify exactly one of: event IDs, --since, --dead-letters")
    body = since or ({"events": events} if events else {"dead_letters": True})
    answer = invocation.client.post(path_of("webhooks", name, "actions", "replay"), body)
    delivery = answer.decode(WebhookView).delivery
    if since:
        invocation.terminal.print(f"{name}: resending the events since that time")
    else:
        waiting = delivery.refused + delivery.replays
        invocation.terminal.print(f"{name}: messages queued for resending: {waiting}")
    if delivery.why:
        invocation.terminal.tell(f"{name} is {delivery.phase}: {out.printable(delivery.why)}")


@webhook.command("dead-letters")
@click.argument("name", metavar="WEBHOOK")
@output_option
@pass_invocation
def list_dead_letters(invocation: Invocation, name: str, form: str | None) -> None:
    """List permanently failed messages of the last 30 days."""
    output = invocation.output(form)
    answer = invocation.client.get(path_of("webhooks", name, "dead-letters"))
    letters = answer.decode(DeadLetterList).items
    if output.form is Format.JSON:
        output.json(answer.body)
    elif output.form is Format.NAME:
        output.names([letter.id for letter in letters])
    else:
        rows = tuple(
            (
                letter.id,
                letter.kind or out.NOTHING,
                letter.object_name or letter.object or out.NOTHING,
                out.stamp(letter.at),
                str(letter.status or out.NOTHING),
                letter.why,
            )
            for letter in letters
        )
        output.table(Table(("EVENT", "KIND", "OBJECT", "LAST ATTEMPT", "STATUS", "REASON"), rows))


@webhook.command("rotate-secret")
@click.argument("name", metavar="WEBHOOK")
@_secret_option
@click.option(
    "--keep",
    type=click.Choice(("present", "earlier", "none")),
    help="Old secret that keeps signing alongside the new one; use none after a leak. "
    "Required while two secrets are active.  [default: present]",
)
@output_option
@pass_invocation
def rotate_secret(
    invocation: Invocation, name: str, secret_file: str | None, keep: str | None, form: str | None
) -> None:
    """Rotate the signing secret and print the new one. The old secret also signs for a day."""
    output = invocation.output(form)
    body = {"keep": keep, **_given_secret(secret_file)}
    answer = invocation.client.post(path_of("webhooks", name, "actions", "rotate-secret"), body)
    until = answer.decode(WebhookView).earlier_secret_until
    old = (
        f"the old one also signs until {out.stamp(until)}" if until else "no other secret is active"
    )
    line = f"{name} has a new secret: {old}"
    _print(invocation, output, answer, line, has_secret=secret_file is None)


def print_warnings(invocation: Invocation, delivery: DeliveryView) -> None:
    """Print what keeps some or all events from a receiver that may well pass a test."""
    no_match = delivery.why if delivery.phase == "no_match" else None
    for text in filter(None, (no_match, *delivery.warnings)):
        invocation.terminal.tell(f"warning: {out.printable(text)}")


def problem_of(delivery: DeliveryView) -> str:
    return "; ".join(filter(None, (delivery.why, *delivery.warnings)))


def _given_secret(file: str | None) -> dict[str, str]:
    return {} if file is None else {"secret": read_given(file).strip()}


def _print(
    invocation: Invocation, output: Output, answer: Response, line: str, *, has_secret: bool
) -> None:
    """Print a webhook that has changed, and the secret that was made for it."""
    seen = answer.decode(WebhookView)
    if output.form is Format.JSON:
        output.json(answer.body)
    elif output.form is Format.NAME:
        output.names([seen.name])
    else:
        output.line(line)
    if has_secret and seen.secret is None:
        keep = " --keep earlier" if seen.earlier_secret_until else " --keep none"
        invocation.terminal.tell(
            "the response with the secret was lost, and the secret cannot be shown again: "
            f"novacron webhook rotate-secret {seen.name}{keep}"
        )
    elif has_secret and seen.secret and output.form is not Format.JSON:
        output.line(seen.secret)
        invocation.terminal.tell("save this secret: the receiver needs it to verify signatures")


def _filters(seen: WebhookView) -> str:
    kinds, objects = ",".join(seen.kinds) or "all", ",".join(seen.objects)
    return f"{kinds} of {objects}" if objects else kinds


def _table(webhooks: Sequence[WebhookView], now: datetime) -> Table:
    def row(each: WebhookView) -> tuple[str, ...]:
        delivery = each.delivery
        return (
            each.name,
            "tenant" if each.tenant else "cluster",
            _filters(each),
            each.url,
            f"{delivery.phase} for {out.age(delivery.since, now)}"
            if delivery.since
            else delivery.phase,
            out.age(delivery.behind_since, now),
            str(delivery.refused),
            str(each.dead_letters),
            problem_of(delivery) or out.NOTHING,
        )

    columns = ("NAME", "SCOPE", "EVENTS", "URL", "STATE", "BEHIND", "REFUSED", "DEAD", "PROBLEM")
    return Table(columns, tuple(map(row, webhooks)))


def _fields(seen: WebhookView) -> list[tuple[str, str]]:
    delivery = seen.delivery
    since = f" since {out.stamp(delivery.since)}" if delivery.since else ""
    behind = delivery.behind_since and f"events pending since {out.stamp(delivery.behind_since)}"
    fields = {
        "Name": seen.name,
        "Id": seen.id,
        "Scope": "the tenant" if seen.tenant else "the cluster",
        "Events": _filters(seen),
        "URL": seen.url,
        "Format": seen.form,
        "State": f"{delivery.phase}{since}",
        "Problem": problem_of(delivery),
        "Paused until": delivery.quiet_until and out.stamp(delivery.quiet_until),
        "Behind": behind or out.NOTHING,
        "Refused": str(delivery.refused),
        "To replay": delivery.replays and str(delivery.replays),
        "Dead letters": str(seen.dead_letters),
        "Old secret until": seen.earlier_secret_until and out.stamp(seen.earlier_secret_until),
        "Created": out.stamp(seen.created_at),
    }
    return [(label, text) for label, text in fields.items() if text]


add_resource_commands(
    webhook,
    "webhook",
    WebhookView,
    _table,
    _fields,
    delete_help="Delete webhooks and their dead letters.",
)

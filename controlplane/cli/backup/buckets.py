"""Implements `novacron backup target copy`, and the recovery of a target from its bucket."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any, TypeVar

import click

from controlplane.cli.core import output as out
from controlplane.cli.core.client import Response, path_of
from controlplane.cli.core.command_tree import example
from controlplane.cli.core.dry_run import DRY_RUN, dry_run_option
from controlplane.cli.core.invocation import Invocation, confirm, output_option, pass_invocation
from controlplane.cli.core.output import Format, Output, Table
from controlplane.cli.vm.actions import change
from controlplane.cli.vm.options import hinting_options
from sdk.views.backup import (
    BackupTargetView,
    BucketCopyPlan,
    BucketRecoveryPlan,
    CopyState,
    Protection,
)
from shared.errors import ValidationFailed
from shared.text.bucket_keys import bucket_key_of
from shared.text.text_files import read_given

F = TypeVar("F", bound=Callable[..., Any])

# The vault lists the bucket.
BUCKET_TIMEOUT_S = 600.0
_OPTION_OF_POINTER = {
    "/url": "URL",
    "/access_key_id": "--key-file",
    "/secret_access_key": "--key-file",
    "/passphrase": "--passphrase-file",
    **{f"/{name}": f"--{name}" for name in ("endpoint", "region", "to", "at", "vault")},
}


def bucket_options(command: F) -> F:
    command = click.option("--region", metavar="REGION", help="Region of the bucket.")(command)
    command = click.option(
        "--endpoint", metavar="URL", help="S3 server of the bucket.  [default: AWS]"
    )(command)
    return click.option(
        "--key-file", metavar="FILE", help="File with the bucket's key, - for standard input."
    )(command)


def given(options: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in options.items() if value not in (None, False)}


def refuse_options(options: dict[str, Any], why: str) -> None:
    if names := [f"--{name.replace('_', '-')}" for name in given(options)]:
        raise click.UsageError(f"{', '.join(names)}: {why}")


def bucket_body(url: str, options: dict[str, Any], *required: str) -> dict[str, Any]:
    """Return a request's body, with the key from its file. Raises UsageError, TextUnreadable."""
    body = given(options)
    if lacking := [name for name in ("key_file", *required) if name not in body]:
        names = " and ".join(f"--{name.replace('_', '-')}" for name in lacking)
        raise click.UsageError(f"a bucket needs {names}")
    try:
        key = bucket_key_of(read_given(body.pop("key_file")))
    except ValidationFailed as error:
        raise click.BadParameter(error.errors[0].message, param_hint="--key-file") from None
    secrets = {"access_key_id": key.access_key_id, "secret_access_key": key.secret_access_key}
    return body | secrets | {"url": url}


@example("Keep a copy in a bucket", "main s3://acme-backups/main --key-file bucket.key")
@click.command("copy")
@click.argument("name", metavar="TARGET")
@click.argument("url", metavar="[URL]", required=False)
@bucket_options
@click.option(
    "--mib-per-s", type=click.IntRange(0), metavar="N", help="Upload limit.  [default: none]"
)
@click.option("--take-over", metavar="VAULT", help="Replace this vault as the copy's writer.")
@click.option(
    "--allow-unprotected", is_flag=True, help="Accept a bucket that a stolen key could empty."
)
@click.option(
    "--forget-vanished",
    is_flag=True,
    help="Delete from the copy what has vanished from the target.",
)
@click.option("--stop", is_flag=True, help="End the copying. Nothing is deleted.")
@dry_run_option
@output_option
@pass_invocation
def copy_target(
    invocation: Invocation,
    /,
    name: str,
    url: str | None,
    stop: bool,
    dry_run: bool,
    form: str | None,
    **options: Any,
) -> None:
    """Keep a copy of a target in an S3 bucket.

    URL is s3://BUCKET/PREFIX. The vault uploads what has changed after each backup or deletion, and
    only the vault stores the key. Repeat the command with all options to change the key or a limit.
    """
    output = invocation.output(form)
    if stop is (url is not None):
        raise click.UsageError("specify either s3://BUCKET/PREFIX or --stop")
    if url is None:
        refuse_options(options | {"dry_run": dry_run}, "not allowed with --stop")
        answer = invocation.client.post(path_of("backup-targets", name, "actions", "stop-copy"), {})
    else:
        path = path_of("backup-targets", name, "actions", "copy")
        answer = _post(invocation, path, bucket_body(url, options), dry_run)
    if output.form is Format.JSON:
        output.json(answer.body)
    elif output.form is Format.NAME:
        output.names([name])
    elif dry_run:
        plan = answer.decode(BucketCopyPlan)
        _show_protection(output, plan.protection)
        output.line(f"would upload {out.size(plan.pending_bytes)} to {url}")
    elif (copy := answer.decode(BackupTargetView).copy) is None:
        output.line(f"{name} is no longer copied; nothing was deleted from the bucket")
    else:
        _show_protection(output, [it for it in copy.protection if it.verdict != "passed"])
        output.line(f"{name} is being copied to {url}; see novacron backup target show {name}")


def confirm_replacement(invocation: Invocation, body: dict[str, Any]) -> None:
    """Ask before a recovery replaces a target of the same name. Raises UsageError, Abort."""
    answer = _post(invocation, path_of("backup-targets", "actions", "adopt-copy"), body, True)
    for note in answer.decode(BucketRecoveryPlan).notes:
        confirm(invocation, f"Note: {out.printable(note)}. Continue?", yes=False)


def recover_target(
    invocation: Invocation,
    body: dict[str, Any],
    form: str | None,
    dry_run: bool,
    no_wait: bool,
    timeout: float | None,
) -> None:
    def submit(_: str) -> Response:
        return _post(invocation, path_of("backup-targets", "actions", "adopt-copy"), body, dry_run)

    if not dry_run:
        done = f"recovered to {body['to']} and adopted, without a copy; see novacron backup ls"
        change(invocation, (body["name"],), form, submit, done, no_wait, timeout)
        return
    output, answer = invocation.output(form), submit("")
    if output.form is Format.JSON:
        output.json(answer.body)
        return
    plan = answer.decode(BucketRecoveryPlan)
    rows = tuple(
        (_as_option(point.at), point.vault, str(point.backups), out.size(point.size_bytes))
        for point in plan.points
    )
    output.table(Table(("RECOVERY POINT", "VAULT", "BACKUPS", "SIZE"), rows))
    output.line(
        f"would download {out.size(plan.chosen.size_bytes)} of {_as_option(plan.chosen.at)} to "
        f"{body['to']}, which has {out.size(plan.free_bytes)} free"
    )
    for note in plan.notes:
        output.line(out.printable(note))


def time_of(_: click.Context, __: click.Parameter, text: str | None) -> str | None:
    """Return a time with its offset; one without is local."""
    try:
        return None if text is None else datetime.fromisoformat(text).astimezone().isoformat()
    except (ValueError, OverflowError):
        raise click.BadParameter("must be a time such as 2027-02-01T02:00Z") from None


def copy_fields(copy: CopyState) -> Iterator[tuple[str, str]]:
    place = copy.place
    yield "Copy", f"{place.url} at {place.endpoint}" if place.endpoint else place.url
    if copy.mib_per_s:
        yield "Upload limit", f"{copy.mib_per_s} MiB/s"
    yield "Newest manifest", out.stamp(copy.manifest_at) if copy.manifest_at else "none yet"
    yield "Pending", out.size(copy.pending_bytes)
    yield "Stored with old versions", out.size(copy.stored_bytes)
    yield "Compared", out.stamp(copy.compared_at) if copy.compared_at else "not yet"
    yield from (("Protection", _in_words(check)) for check in copy.protection)
    yield from (("Copy problem", problem) for problem in copy.problems)
    yield from (("Finding", f"{out.stamp(it.at)}: {it.detail}") for it in copy.findings)


def _post(invocation: Invocation, path: str, body: dict[str, Any], dry_run: bool) -> Response:
    query = DRY_RUN if dry_run else ()
    with hinting_options(_OPTION_OF_POINTER):
        return invocation.client.post(path, body, query, extra_timeout_s=BUCKET_TIMEOUT_S)


def _as_option(at: datetime | None) -> str:
    """Return a time that ``--at`` takes, rounded up so that it includes this moment."""
    if at is None:
        return out.NOTHING
    return f"{at.astimezone(UTC) + timedelta(microseconds=999_999):%Y-%m-%dT%H:%M:%SZ}"


def _in_words(check: Protection) -> str:
    return ": ".join(filter(None, (f"{check.check} {check.verdict}", check.detail)))


def _show_protection(output: Output, checks: Sequence[Protection]) -> None:
    for check in checks:
        output.line(out.printable(_in_words(check)))

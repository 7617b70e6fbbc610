"""Implements the commands of `novacron import` that decide which of the two guests runs."""

from __future__ import annotations

from typing import Any

import click

from controlplane.cli.core.changes import given
from controlplane.cli.core.client import path_of
from controlplane.cli.core.dry_run import DRY_RUN, dry_run_option
from controlplane.cli.core.invocation import (
    Invocation,
    KeyValue,
    Whole,
    once_each,
    output_option,
    pass_invocation,
    wait_options,
)
from controlplane.cli.core.output import Format, printable
from controlplane.cli.core.wait import Waiting, run_operations
from controlplane.cli.imports.options import SOURCE_TIMEOUT_S
from controlplane.cli.imports.plans import print_plans
from controlplane.cli.imports.refusals import Refused, post_order
from sdk.views.imports import ImportPlanView, ImportView
from sdk.views.operation import OperationView

_SECONDS = Whole(1, "seconds")
# By the action of the API: what has happened after it, and what a refusal says.
_WORDS = {
    "start": ("started here", "cannot be started"),
    "back": ("rolled back to its source", "cannot be rolled back"),
}


@click.command("start")
@click.argument("name", metavar="IMPORT")
@click.option(
    "--at-once", is_flag=True, help="Live import: start the VM while its disks are copied."
)
@click.option(
    "--confirm-off",
    is_flag=True,
    help="Confirm that the source VM is off, for files or a failed host; "
    "also works during a start.",
)
@click.option(
    "--shutdown-timeout",
    type=_SECONDS,
    help="Fail if the source VM has not shut down after this time.  [default: 5m]",
)
@click.option(
    "--no-rollback",
    is_flag=True,
    help="Accept that the source may be unable to start its VM again, as with an expired licence.",
)
@click.option(
    "--label",
    "labels",
    type=KeyValue(),
    multiple=True,
    callback=once_each,
    help="Label of the new VM, such as one that an admission rule requires; repeatable.",
)
@dry_run_option
@output_option
@wait_options
@pass_invocation
def start(
    invocation: Invocation,
    /,
    name: str,
    at_once: bool,
    confirm_off: bool,
    no_rollback: bool,
    shutdown_timeout: int | None,
    labels: tuple[tuple[str, str], ...],
    **options: Any,
) -> None:
    """Cut over from the source VM to the imported VM. Shuts down and locks the source VM, copies
    the remaining changes, and starts the VM here.

    The source VM is never forced off. If the cutover fails or is cancelled before the imported VM
    is allowed to run, the source VM is restarted. A cloud has no lock, all its data is copied
    again, and its provider may force the shutdown.
    """
    body = given(at_once=at_once, confirm_off=confirm_off, shutdown_timeout_s=shutdown_timeout)
    body |= given(labels=dict(labels) or None, no_rollback=no_rollback or None)
    _hand_over(invocation, name, "start", body, **options)


@click.command("back")
@click.argument("name", metavar="IMPORT")
@click.option(
    "--shutdown-timeout",
    type=_SECONDS,
    help="Force the imported VM off after this time.  [default: 5m]",
)
@dry_run_option
@output_option
@wait_options
@pass_invocation
def back(
    invocation: Invocation, /, name: str, shutdown_timeout: int | None, **options: Any
) -> None:
    """Roll back an import. Shuts down the imported VM and restarts the source VM.

    Data written since the cutover is not copied back. It remains on the disks of the imported VM,
    which cannot be started again: delete that VM before you retry.
    """
    _hand_over(invocation, name, "back", given(shutdown_timeout_s=shutdown_timeout), **options)


@click.command("confirm-off")
@click.argument("name", metavar="IMPORT")
@output_option
@pass_invocation
def confirm_old_off(invocation: Invocation, name: str, form: str | None) -> None:
    """Confirm that the source VM is off and will stay off. Use this when NovaCron cannot check the
    source.

    The imported VM is then allowed to run, even if the source VM is in fact still running. The
    audit log records who confirmed.
    """
    output, path = invocation.output(form), path_of("imports", name, "actions", "confirm-off")
    answer = invocation.client.post(path, None, (), SOURCE_TIMEOUT_S)
    seen = answer.decode(ImportView)
    if output.form is Format.JSON:
        output.json(answer.body)
    elif output.form is Format.NAME:
        output.line(seen.name)
    else:
        output.line(f"the source VM of {seen.name} is confirmed off; the import is {seen.phase}")


def _hand_over(
    invocation: Invocation,
    name: str,
    action: str,
    body: dict[str, Any],
    *,
    dry_run: bool,
    form: str | None,
    no_wait: bool,
    timeout: float | None,
) -> None:
    output, path = invocation.output(form), path_of("imports", name, "actions", action)
    past_tense, refusal = (f"{name} {words}" for words in _WORDS[action])
    if dry_run:
        answer = post_order(invocation, path, body, refusal, DRY_RUN)
        print_plans(output, (answer,), single=True)
        if faults := answer.decode(ImportPlanView).faults:
            raise Refused(refusal, faults, is_shown=output.form is Format.TABLE)
        return

    def done(_: str, operation: OperationView) -> None:
        output.line(name if output.form is Format.NAME else past_tense)

    waiting = Waiting.begin(invocation.terminal, no_wait=no_wait, timeout=timeout)
    run_operations(
        invocation,
        output,
        (name,),
        lambda _: post_order(invocation, path, body, refusal),
        done,
        waiting,
    )
    if waiting.wait and output.form is Format.TABLE:
        seen = invocation.client.get_as(ImportView, path_of("imports", name))
        if seen.advice:
            invocation.terminal.tell(printable(f"next: {seen.advice}"))

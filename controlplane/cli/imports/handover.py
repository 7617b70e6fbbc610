"""Implements the commands of `novacron import` that decide which of the two guests runs."""

from __future__ import annotations

from typing import Any

import click

from controlplane.cli.answers.imports import ImportPlanView, ImportView
from controlplane.cli.answers.operation import OperationView
from controlplane.cli.core.client import path_of
from controlplane.cli.core.dry_run import DRY_RUN, dry_run_option
from controlplane.cli.core.invocation import (
    Invocation,
    Whole,
    output_option,
    pass_invocation,
    wait_options,
)
from controlplane.cli.core.output import Format, printable
from controlplane.cli.core.wait import Waiting, run_operations
from controlplane.cli.imports.options import SOURCE_TIMEOUT_S, given
from controlplane.cli.imports.plans import print_plans
from controlplane.cli.imports.refusals import Refused, post_order

_SECONDS = Whole(1, "seconds")
# By the action of the API: what has happened after it, and what a refusal says.
_WORDS = {
    "start": ("started here", "cannot be started"),
    "back": ("is back at its source", "cannot go back"),
}


@click.command("start")
@click.argument("name", metavar="IMPORT")
@click.option("--at-once", is_flag=True, help="Start at once; the disks follow while it runs.")
@click.option(
    "--confirm-off",
    is_flag=True,
    help="Say that the old guest is off, for files or a dead host; also during a start.",
)
@click.option(
    "--shutdown-timeout",
    type=_SECONDS,
    help="Give up if the old guest is not off after this time.  [default: 5m]",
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
    shutdown_timeout: int | None,
    **options: Any,
) -> None:
    """Shut the old guest down, lock it, copy the rest, and start the VM here.

    The old guest is never forced off. If the start fails or is cancelled before the VM here may
    run, the old guest is started again.
    """
    body = given(at_once=at_once, confirm_off=confirm_off, shutdown_timeout_s=shutdown_timeout)
    _hand_over(invocation, name, "start", body, **options)


@click.command("back")
@click.argument("name", metavar="IMPORT")
@click.option(
    "--shutdown-timeout",
    type=_SECONDS,
    help="Stop the guest here by force after this time.  [default: 5m]",
)
@dry_run_option
@output_option
@wait_options
@pass_invocation
def back(
    invocation: Invocation, /, name: str, shutdown_timeout: int | None, **options: Any
) -> None:
    """Shut the VM down here, and start its old guest again.

    The old guest lacks all that was written here. The VM here keeps that on its disks, and does
    not start again: delete it before another try.
    """
    _hand_over(invocation, name, "back", given(shutdown_timeout_s=shutdown_timeout), **options)


@click.command("confirm-off")
@click.argument("name", metavar="IMPORT")
@output_option
@pass_invocation
def confirm_old_off(invocation: Invocation, name: str, form: str | None) -> None:
    """Say that an old guest is off and stays off, where its source cannot be asked.

    The VM here may then run. If the old one runs all the same, both do. The audit log records who
    has said so.
    """
    output, path = invocation.output(form), path_of("imports", name, "actions", "confirm-off")
    answer = invocation.client.post(path, None, (), SOURCE_TIMEOUT_S)
    seen = answer.decode(ImportView)
    if output.form is Format.JSON:
        output.json(answer.body)
    elif output.form is Format.NAME:
        output.line(seen.name)
    else:
        output.line(f"the old guest of {seen.name} is confirmed off; the import is {seen.phase}")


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

"""Implements `--dry-run`, which prints the control plane's plan of a change."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import click
import msgspec

from controlplane.cli.core.client import Query, Response
from controlplane.cli.core.errors import Unschedulable
from controlplane.cli.core.invocation import Invocation, for_each
from controlplane.cli.core.output import NOTHING, Format, Output, Table, printable
from sdk.views.plan import PlannedVm, PlanView

DRY_RUN: Query = (("dry_run", "true"),)
_MORE_CAPACITY = "free resources on a node, or request less"

dry_run_option = click.option(
    "--dry-run", is_flag=True, help="Show what would happen without changing anything."
)


def show_dry_runs(
    invocation: Invocation,
    form: str | None,
    names: tuple[str, ...],
    submit: Callable[[str], Response],
    remedy: str = _MORE_CAPACITY,
) -> None:
    """Request the plan for each target and print all plans; raises refusals.

    Raises Unschedulable when part of a plan cannot be carried out.
    """
    output = invocation.output(form)
    answers: list[Response] = []
    try:
        for_each(names, lambda name: answers.append(submit(name)))
    finally:
        _print(output, answers, single=len(names) == 1)
    check_possible([answer.decode(PlanView) for answer in answers], remedy)


def check_possible(plans: Sequence[PlanView], remedy: str = _MORE_CAPACITY) -> None:
    blocked = [vm for plan in plans for vm in plan.vms if vm.reasons]
    if blocked:
        causes = "; ".join(f"{vm.vm_name}: {_reasons(vm)}" for vm in blocked)
        raise Unschedulable(causes, remedy)


def _print(output: Output, answers: Sequence[Response], *, single: bool) -> None:
    if output.form is Format.JSON:
        if single and answers:
            output.json(answers[0].body)
        elif not single:
            items = [msgspec.Raw(answer.body) for answer in answers]
            output.json(msgspec.json.encode({"items": items}))
        return
    plans = [answer.decode(PlanView) for answer in answers]
    vms = [_in_words(plan.kind, vm) for plan in plans for vm in plan.vms]
    if output.form is Format.NAME:
        output.names([vm.vm_name for vm in vms])
        return
    if vms:
        output.table(_table(vms))
    notes = [f"{vm.vm_name}: {note}" for vm in vms for note in vm.notes]
    for note in notes + [note for plan in plans for note in plan.notes]:
        output.line(printable(note))


def _in_words(kind: str, vm: PlannedVm) -> PlannedVm:
    """In the API, a drain's ``release`` frees a stopped VM from its node, and gives up nothing."""
    is_stopped_move = (kind, vm.action) == ("node.drain", "release")
    return msgspec.structs.replace(vm, action="move (stopped)") if is_stopped_move else vm


def _table(vms: Sequence[PlannedVm]) -> Table:
    rows = tuple(
        (
            vm.vm_name,
            "BLOCKED" if vm.reasons else vm.action,
            vm.node_name or vm.node or NOTHING,
            vm.target_name or vm.target or NOTHING,
            _reasons(vm) or NOTHING,
        )
        for vm in vms
    )
    return Table(("VM", "ACTION", "NODE", "TARGET", "NOTE"), rows, states=("ACTION",))


def _reasons(vm: PlannedVm) -> str:
    return "; ".join(reason.message or reason.code for reason in vm.reasons)

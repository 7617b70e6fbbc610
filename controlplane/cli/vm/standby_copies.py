"""Describes the copies that other nodes keep of VMs, for the commands about VMs and nodes."""

from __future__ import annotations

from datetime import datetime
from http import HTTPStatus

from controlplane.cli.core import output as out
from controlplane.cli.core.client import path_of
from controlplane.cli.core.dry_run import DRY_RUN
from controlplane.cli.core.errors import ApiProblem
from controlplane.cli.core.invocation import Invocation
from controlplane.cli.core.output import Output, Table
from sdk.views.plan import PlanView
from sdk.views.standby import (
    SalvagedVolumeView,
    StandbyCopyView,
    StandbyVmView,
    VmCopiesView,
    VmNodeLossView,
)
from sdk.views.vm import VmView
from shared.errors import Forbidden, NotFound
from shared.text.standby_text import missing_words, span


def copies_of(invocation: Invocation, vm: str) -> VmCopiesView:
    """Return a VM's copies; none from a replica before 0.6, or for a key that may not read them."""
    try:
        return invocation.client.get_as(VmCopiesView, path_of("vms", vm, "standby"))
    except ApiProblem as error:
        if error.problem.code not in (NotFound.code, Forbidden.code):
            raise
        return VmCopiesView()


def after_node_loss(invocation: Invocation, vm: str) -> str:
    """Return what the loss of its node would mean for a VM; empty from a replica before 0.7."""
    try:
        return invocation.client.get_as(VmNodeLossView, path_of("vms", vm, "node-loss")).detail
    except ApiProblem as error:
        if error.problem.code != NotFound.code:
            raise
        return ""


def nodes_with_copies(seen: StandbyVmView) -> tuple[str, ...]:
    """Return the nodes that have a VM's copies; a replica before 0.7 names only the next one."""
    return seen.copies_on or ((seen.node_name,) if seen.copies and seen.node_name else ())


def state_words(seen: StandbyVmView) -> str:
    words = seen.state.replace("_", " ")
    return f"{words}, overdue" if seen.overdue and seen.state != "overdue" else words


def standby_fields(vm: VmView, seen: VmCopiesView, now: datetime) -> list[tuple[str, str]]:
    """Return labelled values for a VM's standby, its copies, and its last start from one."""
    start = vm.status.standby_start
    started = ""
    if start is not None and start.missing_from and start.missing_until:
        missing = missing_words(start.missing_from, start.missing_until)
        started = f"started at {out.stamp(start.at)}: {missing} is missing"
    fields = (
        ("Standby", "" if seen.standby is None else _standby(seen.standby)),
        ("Copies", "\n".join(_copy(copy, now) for copy in seen.copies)),
        ("From standby", started),
        ("Salvaged", "\n".join(map(_salvaged, seen.salvaged))),
    )
    return [(title, text) for title, text in fields if text]


def explain_copies(output: Output, vm: VmView, seen: VmCopiesView, reference: str) -> None:
    """Print the problems of a VM's standby and, if the VM needs it, how to start from a copy."""
    status, standby = vm.status, seen.standby
    if standby is not None and standby.state not in ("current", "first_copy", "no_copies"):
        output.line("")
        output.line(f"Standby {_standby(standby)}")
    rows = tuple(
        (out.stamp(copy.at), copy.node_name or out.NOTHING, _lacks(copy))
        for copy in seen.copies
        if copy.node_name != status.node_name
    )
    is_away = status.node_silent_since or status.node_off_since
    if not rows or not (is_away or status.fault or status.failed_on):
        return
    output.line("")
    output.table(Table(("COPY", "NODE", "WOULD LOSE"), rows))
    when = " once its node is confirmed off" if is_away else " once it is stopped"
    if status.node_off_since or (not is_away and vm.spec.power == "stopped"):
        when = ""
    command = f"novacron standby start {reference}"
    output.line(f"To start it from the newest copy{when}: {command}")
    if len(rows) > 1:
        output.line(f"From an earlier one: {command} --copy {rows[-2][0]}")


def warn_of_losses(invocation: Invocation, node: str, action: str) -> None:
    """Say which VMs would start from copies, or could, after an action that proves a node off."""
    try:
        answer = invocation.client.post(path_of("nodes", node, "actions", action), query=DRY_RUN)
    except ApiProblem as error:
        # A replica before 0.6 refuses the parameter. What else is refused, the action says itself.
        if error.problem.status >= HTTPStatus.INTERNAL_SERVER_ERROR:
            invocation.terminal.tell(f"Cannot determine the data loss of replicated VMs: {error}")
        return
    for vm in answer.decode(PlanView).vms:
        what = "waits" if vm.action == "wait" else f"starts from its copy on {vm.target_name}"
        invocation.terminal.tell(f"{vm.vm_name} {what}: {'; '.join(vm.notes)}")


def _standby(seen: StandbyVmView) -> str:
    where = f" to {seen.node_name}" if seen.node_name else ""
    state = f"{state_words(seen)}: {seen.detail}" if seen.detail else state_words(seen)
    rule = f"every {span(seen.every_s)}{where}"
    return f"{seen.standby_name} ({rule}): {state}"


def _copy(copy: StandbyCopyView, now: datetime) -> str:
    how = f"full: {copy.why_whole}" if copy.why_whole else "incremental"
    sent = f"{out.size(copy.sent_bytes)} in {span(copy.took_s or 0)} ({how})"
    return f"{out.stamp(copy.at)} ({out.age(copy.at, now)} ago) on {copy.node_name}, {sent}"


def _lacks(copy: StandbyCopyView) -> str:
    return span(copy.missing_s) if copy.missing_s else "nothing"


def _salvaged(volume: SalvagedVolumeView) -> str:
    node = volume.node_name or "its node"
    where = f"{node} has not returned yet" if volume.waits else f"on {node}"
    return f"volume {volume.name}, its disk {volume.disk} before that start ({where})"

"""Plans the proof that a node is off: which VMs would start from copies, and what they lose."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime

from msgspec.structs import replace

from controlplane.commands.node.fencing import FENCE
from controlplane.commands.node.node_off import ConfirmOff
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.dry_run import dry_run
from controlplane.services.node.fencing import fence_request
from controlplane.services.placement.plans import plan_view, planned_vm
from controlplane.services.revisions import cluster_revision
from controlplane.services.schemas.views import PlannedVm, PlanView
from controlplane.services.scope import find_node, needs
from controlplane.services.standby.copies import standby_for
from controlplane.state import ClusterState
from shared.model import Node, Power, Vm
from shared.standby_rules import KeptCopy, kept_copies, missing_time, why_not_by_itself
from shared.standby_words import missing_words

START = "start from standby"
WAIT = "wait"


@needs(Permission.NODES_WRITE)
async def plan_confirm_off(context: Context, principal: Principal, reference: str) -> PlanView:
    """Return the node's VMs that have copies elsewhere. Raises what ``confirm_off`` raises."""
    node, revision = find_node(context, reference).record, cluster_revision(context.state)
    await dry_run(context, ConfirmOff(node_id=node.id, by=principal.author))
    return plan_view("node.confirm_off", tuple(_with_copies(context, node)), revision)


@needs(Permission.NODES_WRITE)
async def plan_fence(context: Context, principal: Principal, reference: str) -> PlanView:
    """Return the node's VMs that have copies elsewhere. Raises what ``fence_node`` raises."""
    node, revision = find_node(context, reference).record, cluster_revision(context.state)
    await dry_run(context, fence_request(node, principal.author))
    return plan_view(FENCE, tuple(_with_copies(context, node)), revision)


def planned_start(context: Context, vm: Vm, kept: KeptCopy) -> PlannedVm:
    """Return a VM's start from a copy, with the time that would be missing."""
    state, copy = context.state, kept.copy
    missing = missing_time(copy, vm, state.find(Node, vm.status.node or ""), context.clock.now())
    there = state.find(Node, kept.series.node)
    snapshots = ", and its snapshots would stay behind" if vm.disks.snapshots else ""
    return replace(
        planned_vm(context, vm, START, None),
        target=kept.series.node,
        target_name=None if there is None else there.name,
        missing_s=missing.total_seconds(),
        notes=(f"{missing_words(copy.at, copy.at + missing)} would be missing{snapshots}",),
    )


def _with_copies(context: Context, node: Node) -> Iterator[PlannedVm]:
    state, now = context.state, context.clock.now()
    for stored in state.vms_on(node.id):
        vm = stored.record
        copies = kept_copies(
            each for each in state.standby_series_of(vm.id) if each.node != node.id
        )
        if vm.status.node != node.id or vm.deleting or not copies:
            continue
        planned = planned_start(context, vm, copies[-1])
        if why := _why_it_waits(state, vm, node, copies[-1], now):
            after = f"after novacron standby start {vm.name}, {planned.notes[0]}"
            planned = replace(planned, action=WAIT, notes=(f"{why}; {after}",))
        yield planned


def _why_it_waits(state: ClusterState, vm: Vm, node: Node, newest: KeptCopy, now: datetime) -> str:
    if vm.spec.power is Power.STOPPED:
        return "it is stopped"
    there = state.find(Node, newest.series.node)
    why = why_not_by_itself(standby_for(state, vm), vm, node, state.standby_series_of(vm.id), now)
    is_away = there is None or there.unheard_since is not None
    return why or ("the node of its newest copy does not answer" if is_away else "")

"""Plans the starts from copies after a node is proven off, with the data that each VM loses."""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.features.standbys.commands.starts import disk_notes
from controlplane.features.standbys.services.copies import standby_for
from controlplane.features.standbys.services.start_checks import check_nodes, why_refused
from controlplane.services.context import Context
from controlplane.services.placement.plans import planned_vm
from controlplane.services.schemas.plan_views import PlannedVm
from shared.derived.standby_rules import (
    StandbyCopyRef,
    copies_elsewhere,
    missing_time,
    why_not_by_itself,
)
from shared.model import Node, Power, Vm
from shared.text.standby_text import missing_words

START = "start from standby"
WAIT = "wait"


def planned_start(context: Context, vm: Vm, own: Node, copy_ref: StandbyCopyRef) -> PlannedVm:
    """Return a VM's start from a copy, with the time and the disks that would be missing."""
    copy, there = copy_ref.copy, context.state.find(Node, copy_ref.series.node)
    missing = missing_time(copy, vm, own, context.clock.now())
    snapshots = ", and its snapshots would not be included" if vm.disks.snapshots else ""
    lost = f"{missing_words(copy.at, copy.at + missing)} would be missing{snapshots}"
    return replace(
        planned_vm(context, vm, START, None),
        target=copy_ref.series.node,
        target_name=None if there is None else there.name,
        missing_s=missing.total_seconds(),
        notes=(lost, *disk_notes(vm, own, copy)),
    )


async def plan_vms_with_copies(context: Context, node: Node) -> tuple[PlannedVm, ...]:
    """Return what would happen to each VM of a node that has a copy on another one."""
    checks, state = await check_nodes(context, (node,)), context.state
    found = []
    for stored in state.vms_on(node.id):
        vm, series = stored.record, state.standby_series_of(stored.record.id)
        copies = copies_elsewhere(series, vm)
        if vm.status.node != node.id or vm.deleting or not copies:
            continue
        planned = planned_start(context, vm, node, copies[-1])
        lost, *on_disks = planned.notes
        refused = why_refused(state, checks.get(vm.id), sees_nodes=True)
        manual = why_not_by_itself(standby_for(state, vm), vm, node, series, context.clock.now())
        if manual := "it is stopped" if vm.spec.power is Power.STOPPED else manual:
            lost = f"{manual}; after novacron standby start {vm.name}, {lost}"
        if refused or manual:
            notes = tuple(filter(None, (refused, lost, *on_disks)))
            planned = replace(planned, action=WAIT, notes=notes)
        found.append(planned)
    return tuple(found)

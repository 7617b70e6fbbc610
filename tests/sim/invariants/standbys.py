"""Invariants of standbys: what a recorded copy has, and what a start from one leaves behind."""

from __future__ import annotations

from collections.abc import Iterator

from shared.model import NodeState, Power, Vm
from tests.sim.invariants.records import overrun
from tests.sim.observers.events import Committed, Erased, ShownCurrent, SimEvent, WrongCopy
from tests.sim.observers.replay import Replay, attempt_is_open


def copy_is_the_disk(before: Replay, event: SimEvent) -> Iterator[str]:
    """I28: A recorded copy is whole and flushed, and has a VM's disks of one moment."""
    if isinstance(event, WrongCopy):
        yield event.complaint


def current_standby_can_start(before: Replay, event: SimEvent) -> Iterator[str]:
    """I28: A standby that is shown as ``current`` can be started on another node."""
    if not isinstance(event, ShownCurrent):
        return
    vm = before.vms[event.vm_id]
    shown = f"the standby of {vm.name} is shown as current"
    copies = [
        (copy, before.nodes.get(series.node))
        for series in before.series.values()
        if series.vm == vm.id and series.node != vm.status.node and not series.deleting
        for copy in series.copies
    ]
    copy, node = max(copies, key=lambda each: (each[0].at, each[0].id), default=(None, None))
    if copy is None or node is None:
        yield f"{shown}, and no other node has a copy"
        return
    if node.state is not NodeState.READY or node.faults:
        yield f"{shown}, and {node.name} cannot run guests"
    lacking = {disk.name for disk in vm.spec.disks} - {disk.name for disk in copy.disks}
    if lacking or vm.disks.rewound > copy.change:
        yield f"{shown}, and its newest copy is of other disks"
    there = [
        other
        for other in before.vms.values()
        if other.status.node == node.id and attempt_is_open(other)
    ]
    for complaint in overrun(node, [*there, vm]):
        yield f"{shown}, and after its start {complaint}"


def standby_start_is_proven(before: Replay, event: SimEvent) -> Iterator[str]:
    """I21: A VM is bound to a copy only while its own node is recorded as off, or if it is stopped
    and has to wait until that node has removed its domain.
    """
    for _, vm_id, record in event.records if isinstance(event, Committed) else ():
        vm = before.vms.get(vm_id)
        if not isinstance(record, Vm) or vm is None:
            continue
        node = before.nodes.get(vm.status.node or "")
        if record.status.standby_start == vm.status.standby_start or (node and node.is_off):
            continue
        waits = any(x.node == vm.status.node and not x.empty for x in record.status.leftovers)
        if vm.spec.power is not Power.STOPPED or attempt_is_open(vm) or not waits:
            yield f"{vm_id} starts from its standby, and its node may live"


def missing_minutes_are_kept(before: Replay, event: SimEvent) -> Iterator[str]:
    """I22: No agent deletes the disks that a VM has left when it started from its standby."""
    if not isinstance(event, Erased) or not event.volume:
        return
    for volume in before.volumes.values():
        # The files of an attached one are merged and moved like those of any disk.
        if volume.salvage is None or volume.deleting or volume.vm is not None:
            continue
        is_there = event.shared or before.names.get(volume.node or "") == event.node
        # The node may still carry out a change of disks that was pending at the start.
        tops = [top for top in volume.salvage.tops if top not in before.discarded]
        if is_there and event.volume in (*tops[:1], *volume.files):
            yield f"{event.volume} was removed from {event.node}, and is in volume {volume.name}"

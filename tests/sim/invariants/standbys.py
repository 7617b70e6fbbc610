"""Invariants of standbys: what a recorded copy has, and what a start from one leaves behind."""

from __future__ import annotations

from collections.abc import Iterator

from shared.model import Vm
from tests.sim.replay import Committed, Erased, Replay, SimEvent, WrongCopy


def copy_is_the_disk(before: Replay, event: SimEvent) -> Iterator[str]:
    """I28: A recorded copy is whole and flushed, and has a VM's disks of one moment."""
    if isinstance(event, WrongCopy):
        yield event.complaint


def standby_start_is_proven(before: Replay, event: SimEvent) -> Iterator[str]:
    """I21: A VM is bound to a copy only while its own node is recorded as off."""
    for _, vm_id, record in event.records if isinstance(event, Committed) else ():
        vm = before.vms.get(vm_id)
        if not isinstance(record, Vm) or vm is None:
            continue
        node = before.nodes.get(vm.status.node or "")
        if record.status.standby_start != vm.status.standby_start and not (node and node.is_off):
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
        if is_there and event.volume in (*volume.salvage.tops[:1], *volume.files):
            yield f"{event.volume} was removed from {event.node}, and is in volume {volume.name}"

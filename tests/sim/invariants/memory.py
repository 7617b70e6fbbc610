"""Invariants of snapshots with memory."""

from __future__ import annotations

from collections.abc import Iterator

from tests.sim.observers.events import MemoryResumed, SimEvent
from tests.sim.observers.replay import Replay


def memory_is_resumed_once(before: Replay, event: SimEvent) -> Iterator[str]:
    """I43: Only the first guest after a revert runs from saved memory, and finds its own disks."""
    if not isinstance(event, MemoryResumed):
        return
    # A guest that a lie about its node's power has left running writes to the snapshot's files.
    is_shared = any(vm_id == event.vm_id for vm_id, _ in before.disowned)
    if not event.has_its_disks and not is_shared:
        yield f"{event.vm_id} resumes over other disks than its memory belongs to"
    vm = before.vms.get(event.vm_id)
    if vm is not None and before.used_reverts.get(vm.id) == vm.disks.rewound:
        yield f"{vm.name} resumes from memory, although a guest has run since its revert"

"""Invariants of backups: their content, and what keeps away from a VM meanwhile."""

from __future__ import annotations

from collections.abc import Iterator

from shared.model import Vm
from tests.sim.observers.events import Committed, SimEvent, WrongBackup
from tests.sim.observers.replay import Replay


def backup_is_the_disk(before: Replay, event: SimEvent) -> Iterator[str]:
    """I25: What a backup holds is what was on the disks at its moment, however little was read."""
    if isinstance(event, WrongBackup):
        yield event.complaint


def backup_has_the_disks_alone(before: Replay, event: SimEvent) -> Iterator[str]:
    """I25: While a backup has a VM, it does not migrate, and its disks do not change."""
    if not isinstance(event, Committed):
        return
    for _, vm_id, record in event.records:
        claim = record.status.backup if isinstance(record, Vm) else None
        if not isinstance(record, Vm) or claim is None or claim.restores:
            continue
        if record.status.migration is not None:
            yield f"{vm_id} migrates while {claim.operation} backs it up"
        vm = before.vms.get(vm_id)
        known = None if vm is None else vm.status.backup
        if vm is None or known is None or known.operation != claim.operation:
            continue
        # Those of a guest that runs from its backup are completed by the restore itself.
        # The refusal of a clone's snapshot is a change, too.
        is_refusal = claim.clones and vm.disks_before is not None
        is_own = vm.disks.lazy or is_refusal or claim.moves or claim.reverts
        if vm.disks.change != record.disks.change and not is_own:
            yield f"the disks of {vm_id} change while {claim.operation} backs it up"

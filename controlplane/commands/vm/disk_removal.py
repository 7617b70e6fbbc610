"""Deletes a disk that was created with its VM, as one numbered change of disks (``disks.py``)."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.operations import REMOVE_DISK
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import TOPOLOGY_LEVEL, require_level
from controlplane.commands.vm.disks import change_disks, changeable, disk_of, without_disk
from controlplane.commands.vm.vm_patch import check_redefinable
from shared.derived.vm_properties import all_files, may_have_disks, present_origins
from shared.errors import StateConflict
from shared.model import DiskSpec, Vm


class RemoveDisk(Struct, frozen=True, kw_only=True, tag="remove_disk"):
    """Returns the operation's id. Raises NotFound, StateConflict, UpgradeUnfinished.

    The VM has to be stopped: every later start permit has the record without the disk, so no guest
    can use a file while the node deletes it.
    """

    vm_id: str
    disk: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, TOPOLOGY_LEVEL, "removing a disk")
        vm = changeable(transaction, self.vm_id)
        disk = disk_of(vm, self.disk)
        if reasons := _reasons_to_keep(vm, disk):
            raise StateConflict(
                f"disk {disk.name!r} of {vm.name!r} cannot be removed: {'; '.join(reasons)}"
            )
        check_redefinable(transaction, vm, "disks")
        left = without_disk(vm, disk.name)
        state = left.disks
        if vm.status.node is not None:
            files = all_files(vm.id, vm.spec, vm.disks) - all_files(vm.id, left.spec, state)
            gone = sorted(files, key=lambda file: file.name)
            state = replace(state, discarded=(*state.discarded, *gone))
        else:
            vm = replace(vm, origins=present_origins(left))  # No node can refuse the change.
        return change_disks(transaction, vm, REMOVE_DISK, self.by, left.spec.disks, state)


def _reasons_to_keep(vm: Vm, disk: DiskSpec) -> list[str]:
    if disk.volume is not None:
        return ["it is a volume: detach it (novacron volume detach), then delete the volume"]
    if disk is vm.spec.disks[0]:
        return ["it is the first disk, from which the VM boots"]
    reasons = [
        f"snapshot {snapshot.name!r} contains it: delete the snapshot first"
        for snapshot in vm.disks.snapshots
        if any(files.disk == disk.name for files in snapshot.files)
    ]
    if vm.protected:
        reasons.append(f"the VM is protected (novacron vm unprotect {vm.name})")
    if vm.status.node is None and may_have_disks(vm):
        reasons.append("the VM has no node that could delete the files: start it once")
    return reasons

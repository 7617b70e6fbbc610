"""Changes the I/O limits of a VM's disk, as a numbered disk change."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.operations import LIMIT_DISK
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import TOPOLOGY_LEVEL, require_level
from controlplane.commands.vm.disks import change_disks, changeable, disk_of, update_volumes
from shared.parts.spec_parts import IoLimits


class LimitDisk(Struct, frozen=True, kw_only=True, tag="limit_disk"):
    """Returns the operation's id. Raises NotFound, StateConflict, UpgradeUnfinished.

    A limit that is None stays as it is.
    """

    vm_id: str
    disk: str
    iops: int | None = None
    mib_per_s: int | None = None
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, TOPOLOGY_LEVEL, "changing a disk's I/O limits")
        vm = changeable(transaction, self.vm_id)
        disk = disk_of(vm, self.disk)
        limits = IoLimits(
            iops=disk.limits.iops if self.iops is None else self.iops,
            mib_per_s=disk.limits.mib_per_s if self.mib_per_s is None else self.mib_per_s,
        )
        limited = replace(disk, limits=limits)
        disks = tuple(limited if other is disk else other for other in vm.spec.disks)
        update_volumes(transaction, (limited,))
        return change_disks(transaction, vm, LIMIT_DISK, self.by, disks, vm.disks)

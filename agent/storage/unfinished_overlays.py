"""Finds the new files of a change of disks that a node or QEMU has died in making.

QEMU gives an overlay its header first, then its size, and its backing file last. A guest would not
start from such a file, or find its disk empty.

A volume is recorded as the last change of its VM leaves it. If that VM was deleted while its node
was lost, the top file may be missing or unfinished. The leader then names it among the
``unconfirmed_tops`` of the next attach. No other missing file of an earlier change is created.
"""

from __future__ import annotations

from collections.abc import Mapping

from agent.hypervisor.disk_plan import PoolVolumes, WantedDisk, new_files, wanted_disks
from agent.hypervisor.disks import GuestDisks
from shared.derived.vm_properties import change_of_file, disk_of_file, names_volume
from shared.errors import DiskMissing, HypervisorError
from shared.messages.protocol import Desired
from shared.parts.attachments import PoolFile

_AFTER_RESTORE = "docs/disaster-recovery.md#vms-that-need-attention"


async def unfinished_overlay(
    desired: Desired, pools: Mapping[str, PoolVolumes], disks: GuestDisks
) -> PoolFile | None:
    """Return a top file that lacks its backing file, and that no guest has written to."""
    new = new_files(desired.vm_id, desired.spec, desired.disks)
    for disk in wanted_disks(desired.vm_id, desired.spec, desired.disks):
        file, sizes = PoolFile(pool=disk.pool, name=disk.files[-1]), pools[disk.pool].sizes_bytes
        has_both = len(disk.files) > 1 and all(name in sizes for name in disk.files[-2:])
        may_be_new = file in new or names_volume(file.name)
        if not may_be_new or not has_both or file.name in pools[disk.pool].below:
            continue
        # An older file that looks too small may have data behind a damaged or unreadable header.
        is_cut_off = file in new and sizes[file.name] < sizes[disk.files[-2]]
        if is_cut_off or await disks.is_blank(file.pool, file.name):
            return file
    return None


def lost_top(disk: WantedDisk) -> DiskMissing:
    """Return the error for a volume whose top file has existed, and must not be created again."""
    older = ", or accept older data (docs/storage.md#missing-top-file)" * (len(disk.files) > 1)
    return DiskMissing(
        f"pool {disk.pool!r} lacks {disk.files[-1]!r}, the file with the newest data of disk "
        f"{disk.name!r}, and NovaCron does not replace it with an empty one: have an administrator "
        f"mount the pool's file system, put the file back, or restore a backup{older}. After a "
        f"restore of the cluster, see {_AFTER_RESTORE} first"
    )


def check_no_later_file(disk: WantedDisk, pool: PoolVolumes, floor: int) -> None:
    """Raise HypervisorError if creating a missing top file could hide newer data.

    A VM's own disk has such data only from before a restore of the cluster: below ``floor``.
    """
    top = disk.files[-1]
    help_at = "novacron volume recover --help" if names_volume(top) else _AFTER_RESTORE
    for name in sorted(pool.sizes_bytes):
        is_later = disk_of_file(name) == disk_of_file(top)
        is_later = is_later and change_of_file(name) > change_of_file(top)
        if is_later and (names_volume(top) or change_of_file(name) < floor):
            raise HypervisorError(
                f"volume {top!r} in pool {disk.pool!r} is missing, and {name!r} is newer than the "
                f"record: restore the missing file, or see {help_at}"
            )

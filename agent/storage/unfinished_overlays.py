"""Finds the new files of a change of disks that a node or QEMU has died in making.

QEMU gives an overlay its header first, then its size, and its backing file last. A guest would not
start from such a file, or find its disk empty.
"""

from __future__ import annotations

from collections.abc import Mapping

from agent.hypervisor.disk_plan import PoolVolumes, new_files, wanted_disks
from agent.hypervisor.disks import GuestDisks
from shared.messages.protocol import Desired
from shared.parts.attachments import PoolFile


async def unfinished_overlay(
    desired: Desired, pools: Mapping[str, PoolVolumes], disks: GuestDisks
) -> PoolFile | None:
    """Return a new file that lacks its backing file, and that no guest has written to."""
    new = new_files(desired.vm_id, desired.spec, desired.disks)
    for disk in wanted_disks(desired.vm_id, desired.spec, desired.disks):
        file, sizes = PoolFile(pool=disk.pool, name=disk.files[-1]), pools[disk.pool].sizes_bytes
        has_both = len(disk.files) > 1 and all(name in sizes for name in disk.files[-2:])
        if file not in new or not has_both or file.name in pools[disk.pool].below:
            continue
        if sizes[file.name] < sizes[disk.files[-2]] or await disks.is_blank(file.pool, file.name):
            return file
    return None

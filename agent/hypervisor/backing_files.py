"""Lists the backing files that migration copies to the new node before the guest moves. Pure.

A snapshot's files become backing files of the disk, and the guest never writes to them. So they are
copied while the guest still runs on its old node; the top file moves with the guest.
"""

from __future__ import annotations

from collections.abc import Collection

from shared.derived.vm_properties import files_of
from shared.messages.file_orders import FileCopy, same_copies
from shared.messages.protocol import Desired


def backing_files(desired: Desired, copied: Collection[str]) -> tuple[FileCopy, ...]:
    """Return the backing files of the disks ``copied`` and of their snapshots, lowest first."""
    pools = {disk.name: disk.pool for disk in desired.spec.disks}
    images = {origin.disk: origin.image for origin in desired.origins if not origin.copied}
    now = files_of(desired.vm_id, desired.spec, desired.disks)
    chains = [(each.disk, each.files[:-1]) for each in now]
    chains += [
        (each.disk, each.files) for snapshot in desired.disks.snapshots for each in snapshot.files
    ]
    found = (
        file
        for disk, files in chains
        if disk in copied
        for file in same_copies(pools[disk], files, images.get(disk))
    )
    return tuple(dict.fromkeys(found))

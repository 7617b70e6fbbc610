"""Says which files of a VM's disks a restore of the control plane may have lost the record of.

A node deletes the files that a record names. Where it goes by their names instead, or takes a file
for its own new one, it must spare these. File names are never reused, and the number in a name
tells its epoch.
"""

from __future__ import annotations

from collections.abc import Collection

from agent.hypervisor.disk_plan import chain_of
from agent.hypervisor.disks import GuestDisks, read_near
from shared.derived.vm_properties import all_files, change_of_file, names_volume
from shared.messages.protocol import Desired
from shared.parts.attachments import PoolFile
from shared.parts.restores import NUMBERS_PER_S


def restored_floor(desired: Desired) -> int:
    """Return the number below which a VM's files are from before a restore; 0 without one."""
    return desired.term.epoch * NUMBERS_PER_S if was_restored(desired) else 0


def was_restored(desired: Desired) -> bool:
    """Return whether a VM's record comes from a backup, which has raised its numbers."""
    return desired.term.epoch > 1 and desired.disks.change >= desired.term.epoch * NUMBERS_PER_S


async def unrecorded_files(
    disks: GuestDisks, desired: Desired, files: Collection[PoolFile]
) -> set[PoolFile]:
    """Return the files of earlier epochs that are neither recorded nor below a recorded file."""
    if not was_restored(desired):
        return set()
    recorded = {*all_files(desired.vm_id, desired.spec, desired.disks), *desired.disks.discarded}
    pools = await read_near(disks, files)
    known = {
        PoolFile(pool=file.pool, name=name)
        for file in recorded
        if file.pool in pools
        for name in chain_of(file.name, pools[file.pool])
    }
    floor = desired.term.epoch * NUMBERS_PER_S
    return {file for file in files if file not in known and change_of_file(file.name) < floor}


async def used_volumes(disks: GuestDisks, desired: Desired) -> set[PoolFile]:
    """Return the first files of volumes that a rollback discards, although they have data.

    The record had no file, so the leader takes it for one that the refused attaching has created.
    """
    state = desired.disks
    if desired.term.epoch == 1 or not desired.disks_final or state.lazy or state.move is not None:
        return set()
    first = [f for f in state.discarded if names_volume(f.name) and not change_of_file(f.name)]
    pools = await read_near(disks, first)
    return {
        file
        for file in first
        if file.name in pools[file.pool].sizes_bytes
        and (
            file.name in pools[file.pool].below.values()
            or not await disks.is_blank(file.pool, file.name)
        )
    }

"""Computes how the files of a disk get into another pool, and which moves a record lacks. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import Struct
from msgspec.structs import replace

from agent.hypervisor.disk_plan import PoolVolumes
from agent.hypervisor.image_pool import image_of_file
from shared.derived.snapshot_memory import memory_files
from shared.derived.vm_properties import disk_of_file, files_of, files_with_snapshots
from shared.errors import DiskMissing
from shared.messages.file_orders import FileCopy
from shared.messages.protocol import Desired
from shared.parts.attachments import PoolFile
from shared.parts.disk_moves import DiskMove
from shared.text.units import GIB


class PlannedCopy(Struct, frozen=True, kw_only=True):
    """``whole``: the copy also gets all that lies below the original, and has no backing file."""

    file: FileCopy
    whole: bool
    size_gib: int
    allocated_bytes: int


def plan_copies(desired: Desired, move: DiskMove, source: PoolVolumes) -> tuple[PlannedCopy, ...]:
    """Return the copies of a move; the guest writes to the last. Raises DiskMissing.

    The files themselves say what lies below them: the record learns of a merge only afterwards.
    """
    recorded = files_with_snapshots(desired.vm_id, desired.spec, desired.disks, move.disk)
    recorded += tuple(file.name for file in memory_files(desired.disks))
    there = [n for n in move.names if n in recorded and n in source.sizes_bytes]
    lacking = {move.files[-1].original} | {source.below.get(name, "") for name in there}
    if lost := sorted(lacking.intersection(recorded).difference(there)):
        raise DiskMissing(f"pool {move.source!r} has no volume {lost[0]!r}")
    if move.key:
        return (_encrypted_copy(move, source, there),)
    images = {origin.image for origin in desired.origins if origin.disk == move.disk}
    if source.has_base_images:
        images.clear()  # this node may have no copy
    planned = []
    for name in there:
        below = source.below.get(name)
        file = FileCopy(
            original=PoolFile(pool=move.source, name=name),
            copy=PoolFile(pool=move.pool, name=move.names[name]),
        )
        if below in there:
            file = replace(file, below=move.names[below], original_below=below)
        elif below is not None and image_of_file(below) in images and not move.shared:
            file = replace(file, image=image_of_file(below))
        planned.append(
            PlannedCopy(
                file=file,
                whole=below is not None and file.below is None and file.image is None,
                size_gib=source.sizes_bytes[name] // GIB,
                allocated_bytes=source.allocated_bytes.get(name, 0),
            )
        )
    return tuple(planned)


def _encrypted_copy(move: DiskMove, source: PoolVolumes, names: list[str]) -> PlannedCopy:
    """Return the one copy that gets all data of a disk, which has no snapshots."""
    last = move.files[-1]
    original, copy = (PoolFile(pool=move.pool, name=name) for name in (last.original, last.copy))
    return PlannedCopy(
        file=FileCopy(original=original, copy=copy),
        whole=True,
        size_gib=source.sizes_bytes[last.original] // GIB,
        allocated_bytes=sum(source.allocated_bytes.get(name, 0) for name in names),
    )


def originals_of(move: DiskMove) -> tuple[PoolFile, ...]:
    return tuple(PoolFile(pool=move.source, name=file.original) for file in move.files)


def copies_of(move: DiskMove) -> tuple[PoolFile, ...]:
    return tuple(PoolFile(pool=move.pool, name=file.copy) for file in move.files)


def missed_moves(desired: Desired, made: Iterable[DiskMove]) -> tuple[DiskMove, ...]:
    """Return the moves that this node has made, and that the VM's record does not know.

    Such a record comes from a restore of the cluster.
    """
    if desired.disks_change:
        return ()
    last = {disk_of_file(move.files[-1].copy): move for move in made}
    missed = []
    chains = files_of(desired.vm_id, desired.spec, desired.disks)
    for disk, chain in zip(desired.spec.disks, chains, strict=True):
        move = last.get(disk_of_file(chain.files[-1]))
        if move is None:
            continue
        is_replaced = chain.files[-1] in move.names  # a pivot replaces only the top file
        # With another lowest file, the disk has been elsewhere since.
        if not is_replaced and chain.files[0] not in (*move.names, *move.names.values()):
            continue
        if disk.pool != move.pool or not move.names.keys().isdisjoint(chain.files):
            missed.append(replace(move, disk=disk.name))
    return tuple(missed)

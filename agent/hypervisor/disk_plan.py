"""Computes the next step that brings a VM's disks to the desired state. Pure.

A disk is a *backing chain* of files, listed lowest first. The guest writes to the last file, the
*top*; each *overlay* reads what it lacks from the backing file below it. A snapshot adds an
overlay, and a *merge* (libvirt's block commit) writes an overlay into its backing file. Desired and
actual disks are matched by the prefix of their file names (``disk_of_file``).

The caller executes one step, reads the disks again and asks for the next, so an agent that restarts
repeats nothing. Invariants:

- A running guest never reverts to an older file: after a power loss, it would be unclear which of
  the two files holds the latest data.
- Files that a snapshot needs never change.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping

from msgspec import Struct

from shared.derived.disk_merges import mergeable_pairs
from shared.derived.vm_properties import (
    all_files,
    disk_of_file,
    files_of,
    names_volume,
    next_file,
    written_files,
)
from shared.errors import HypervisorError
from shared.model import DiskSpec, VmSpec
from shared.parts.attachments import DiskFiles, DiskState, PoolFile
from shared.parts.spec_parts import IoLimits
from shared.text.units import GIB


class WantedDisk(Struct, frozen=True, kw_only=True):
    """``files`` is the desired backing chain, lowest first; the guest writes to the last.

    ``key`` is the id of the key that encrypts its files; empty for none.
    """

    name: str
    pool: str
    size_gib: int
    files: tuple[str, ...]
    limits: IoLimits = IoLimits()
    key: str = ""


class AttachedDisk(Struct, frozen=True, kw_only=True):
    """A disk of a running guest.

    ``target`` is the device name, such as vda. ``files`` is the backing chain, which may start with
    a cached image. ``busy``: libvirt runs a block job on the disk; ``job`` names that job if
    another tool started it. ``merging`` has the bytes done and in all of a merge of backing files.
    """

    target: str
    size_bytes: int
    files: tuple[str, ...]
    busy: bool = False
    job: str = ""
    merging: tuple[int, int] | None = None


class DiskCopy(Struct, frozen=True, kw_only=True):
    """The progress of a block copy of a running guest's disk to ``file``, a volume or a path.

    ``total_bytes`` grows with the guest's writes. ``has_all``: the job is ready to pivot.
    """

    file: str
    done_bytes: int
    total_bytes: int
    has_all: bool = False

    @property
    def has_length(self) -> bool:
        """Whether QEMU has determined what to copy; until then libvirt reports 0 of 1 bytes."""
        return self.done_bytes > 0 or self.total_bytes > 1


class CopyMode(Struct, frozen=True, kw_only=True):
    """The options of a block copy.

    ``shallow``: only the top file is copied. The copy's backing file is ``below``, in the copy's
    pool, or else the original's backing file. ``mib_per_s``: 0 for no limit. ``synchronous``: a
    write of the guest completes only when it has reached the copy too. The copy is encrypted
    with ``key``, or else like the original.

    A shallow copy is never synchronous. libvirt opens its backing file only at the pivot, so QEMU
    would fill the rest of a partly written cluster with zeros.
    """

    shallow: bool = False
    below: str | None = None
    mib_per_s: int = 0
    synchronous: bool = False
    key: str = ""

    def __post_init__(self) -> None:
        if self.shallow and self.synchronous:
            raise ValueError("a shallow copy with synchronous writes loses data")


WHOLE_COPY = CopyMode()


class Attach(Struct, frozen=True):
    disk: WantedDisk


class Detach(Struct, frozen=True):
    """Ask a guest to release a disk, which may take time. ``disk`` is its files' name prefix."""

    target: str
    disk: str


class SwitchToOverlays(Struct, frozen=True):
    """Switch a running guest to new overlays, atomically for all disks; ``files`` is by target."""

    files: Mapping[str, PoolFile]


class CreateOverlay(Struct, frozen=True):
    """Create the top file of a stopped VM's disk, as an overlay of the file before it."""

    disk: WantedDisk


class Resize(Struct, frozen=True):
    """``target`` is None for a disk that no guest uses."""

    disk: WantedDisk
    target: str | None


class Merge(Struct, frozen=True):
    """Commit the file ``upper`` into its backing file ``lower``; the guest writes to neither."""

    target: str
    upper: str
    lower: str


class SkippedFile(Struct, frozen=True, kw_only=True):
    """A recorded file that the header of its ``overlay`` skips; ``top`` ends their chain."""

    pool: str
    name: str
    overlay: str
    top: str


DiskStep = Attach | Detach | SwitchToOverlays | CreateOverlay | Resize


class PoolVolumes(Struct, frozen=True, kw_only=True):
    """The volumes of a pool by name: their sizes, their allocated space and their backing files.

    ``has_base_images``: disks here are overlays of the pool's own copies of images, not the node's.
    """

    sizes_bytes: Mapping[str, int]
    allocated_bytes: Mapping[str, int]
    below: Mapping[str, str]
    has_base_images: bool = False
    encrypted: frozenset[str] = frozenset()


class FollowedDisk(Struct, frozen=True):
    """A disk that switches from the file ``old`` to its copy ``new``.

    ``old`` is in the pool that the disk leaves, or still reads part of its data from a backup.
    """

    disk: WantedDisk
    old: PoolFile
    new: PoolFile


def followed_disks(wanted: tuple[WantedDisk, ...], state: DiskState) -> tuple[FollowedDisk, ...]:
    """Return the disks that the latest change switches to a complete file, or to another pool."""
    if (move := state.move) is not None and move.switching:
        disk, last = (
            next(candidate for candidate in wanted if candidate.name == move.disk),
            move.files[-1],
        )
        left = PoolFile(pool=move.source, name=last.original)
        return (FollowedDisk(disk, left, PoolFile(pool=move.pool, name=last.copy)),)
    if state.rewound == state.change:
        return ()  # this change created the incomplete files; those it discards are older
    old = {disk_of_file(file.name): file for file in state.discarded}
    return tuple(
        FollowedDisk(disk, old[own], PoolFile(pool=disk.pool, name=disk.files[-1]))
        for disk in wanted
        if disk.name in state.lazy and (own := disk_of_file(disk.files[-1])) in old
    )


def wanted_disks(vm_id: str, spec: VmSpec, state: DiskState) -> tuple[WantedDisk, ...]:
    return tuple(
        _wanted(disk, chain, state.key_of(disk.name))
        for disk, chain in zip(spec.disks, files_of(vm_id, spec, state), strict=True)
    )


def chain_of(name: str, pool: PoolVolumes) -> tuple[str, ...]:
    """Return a file's backing chain, lowest first, as far as the chain is within the pool."""
    chain: list[str] = []
    while name in pool.sizes_bytes and name not in chain:
        chain.insert(0, name)
        name = pool.below.get(name, "")
    return tuple(chain)


def chain_of_disk(disk: WantedDisk, chains: Collection[tuple[str, ...]]) -> tuple[str, ...]:
    """Return the backing chain, among a guest's ``chains``, that belongs to ``disk``; or ().

    The recorded top file may be anywhere in the chain, since another tool may have added an
    overlay. If no chain has that file, the name prefix decides. Chains of other volumes are then
    skipped: a volume that was salvaged from this disk has backing files with the same prefix.
    """
    own = disk_of_file(disk.files[-1])
    similar = (
        chain
        for chain in chains
        if any(disk_of_file(name) == own for name in chain)
        and not any(names_volume(name) and disk_of_file(name) != own for name in chain)
    )
    return next((chain for chain in chains if disk.files[-1] in chain), None) or next(similar, ())


def disks_by_target(
    wanted: tuple[WantedDisk, ...], attached: tuple[AttachedDisk, ...]
) -> dict[str, WantedDisk]:
    """Return the desired disks that a guest has, by device name."""
    targets = {disk.files: disk.target for disk in attached}
    return {targets[chain]: disk for disk in wanted if (chain := chain_of_disk(disk, targets))}


def next_step_running(
    wanted: tuple[WantedDisk, ...], attached: tuple[AttachedDisk, ...]
) -> DiskStep | None:
    """Return the next step for a running guest's disks; None when they are as desired.

    Raises HypervisorError if the guest writes to neither the desired top file nor its backing file:
    only a stopped VM can revert.
    """
    by_identity = {disk_of_file(disk.files[-1]): disk for disk in attached if disk.files}
    names = {disk_of_file(disk.files[-1]) for disk in wanted}
    for identity, attached_disk in by_identity.items():
        # Disks that other tools attached stay: only volumes are detached from a guest.
        if identity not in names and names_volume(attached_disk.files[-1]):
            return Detach(attached_disk.target, identity)
    overlays: dict[str, PoolFile] = {}
    for disk in wanted:
        found = by_identity.get(disk_of_file(disk.files[-1]))
        if found is None:
            return Attach(disk)
        if found.files[-1] in disk.files[-2:-1]:
            overlays[found.target] = PoolFile(pool=disk.pool, name=disk.files[-1])
        elif found.files[-1] != disk.files[-1]:
            raise HypervisorError(
                f"the guest writes to {found.files[-1]!r}, not to {disk.files[-1]!r}: stop the VM "
                "first, since only a stopped guest can revert to earlier files"
            )
    if overlays:
        return SwitchToOverlays(overlays)
    for disk in wanted:
        found = by_identity[disk_of_file(disk.files[-1])]
        if found.size_bytes < disk.size_gib * GIB:
            return Resize(disk, found.target)
    return None


def next_step_stopped(
    wanted: tuple[WantedDisk, ...], pools: Mapping[str, PoolVolumes]
) -> DiskStep | None:
    """Return the next step for the disks of a stopped VM; None when they are as desired."""
    for disk in wanted:
        sizes = pools[disk.pool].sizes_bytes
        if disk.files[-1] not in sizes and len(disk.files) > 1:
            return CreateOverlay(disk)
        if sizes.get(disk.files[-1], disk.size_gib * GIB) < disk.size_gib * GIB:
            return Resize(disk, None)
    return None


def next_deletion(
    discarded: Collection[PoolFile], pools: Mapping[str, PoolVolumes]
) -> PoolFile | None:
    """Return the next discarded file to delete, overlays first; None when none is left.

    Raises HypervisorError, before the first deletion, if a discarded file backs a file that is not
    discarded.
    """
    left = [file for file in discarded if file.name in pools[file.pool].sizes_bytes]
    for file in left:
        over = {name for name, below in pools[file.pool].below.items() if below == file.name}
        if over - {other.name for other in left}:
            raise HypervisorError(
                f"cannot delete volume {file.name!r} in pool {file.pool!r}: {min(over)!r} is an "
                "overlay of it"
            )
    for file in left:
        if file.name not in pools[file.pool].below.values():
            return file
    return None


def without_needed(
    discarded: Collection[PoolFile], retained: PoolFile, pools: Mapping[str, PoolVolumes]
) -> tuple[PoolFile, ...]:
    """Return the files to delete, without ``retained`` and its backing files."""
    needed, name = set[str](), retained.name
    while name and name not in needed:
        needed.add(name)
        name = pools[retained.pool].below.get(name, "")
    return tuple(
        file for file in discarded if file.pool != retained.pool or file.name not in needed
    )


def new_files(vm_id: str, spec: VmSpec, state: DiskState) -> tuple[PoolFile, ...]:
    """Return the top files that the latest change of a VM's disks has added."""
    recorded = {chain.disk for chain in state.files}
    return tuple(
        file
        for disk, file in zip(spec.disks, written_files(vm_id, spec, state), strict=True)
        if file.name == next_file(vm_id, disk, state.change)
        or (disk.volume is not None and disk.name not in recorded)
    )


def newer_file(
    wanted: tuple[WantedDisk, ...],
    pools: Mapping[str, PoolVolumes],
    discarded: Collection[PoolFile],
) -> PoolFile | None:
    """Return an unrecorded overlay of a disk's top file, if any: it may hold newer data."""
    discarded_names = {file.name for file in discarded}
    for disk in wanted:
        last = disk.files[-1]
        for name, below in sorted(pools[disk.pool].below.items()):
            same = disk_of_file(name) == disk_of_file(last)
            if below == last and same and name not in discarded_names:
                return PoolFile(pool=disk.pool, name=name)
    return None


def retained_gib(
    vm_id: str, spec: VmSpec, state: DiskState, pools: Mapping[str, PoolVolumes]
) -> dict[str, int]:
    """Return the space, by pool, of a VM's files that its guest does not write to."""
    retained = all_files(vm_id, spec, state) - {*written_files(vm_id, spec, state)}
    allocated: dict[str, int] = {}
    for file in retained:
        size_bytes = pools[file.pool].allocated_bytes.get(file.name, 0)
        allocated[file.pool] = allocated.get(file.pool, 0) + size_bytes
    return {pool: -(-size_bytes // GIB) for pool, size_bytes in sorted(allocated.items())}


def merged_files(
    wanted: tuple[WantedDisk, ...], attached: tuple[AttachedDisk, ...]
) -> tuple[PoolFile, ...]:
    """Return the recorded files that a merge has removed from their backing chains.

    The chains are those of a running QEMU, or repaired ones (``interrupted_merges.py``): a header
    alone does not prove that a merge is complete.

    A file counts only if a lower file, which received its data, is still in the chain. Otherwise
    another tool has pulled the data up (virsh blockpull), and a snapshot may still need the file.
    """
    by_identity = {disk_of_file(disk.files[-1]): disk for disk in attached}
    return tuple(
        PoolFile(pool=disk.pool, name=name)
        for disk in wanted
        if (found := by_identity.get(disk_of_file(disk.files[-1]))) is not None
        if found.files[-1] == disk.files[-1]
        for number, name in enumerate(disk.files)
        if name not in found.files and set(disk.files[:number]) & set(found.files)
    )


def merges(state: DiskState, attached: tuple[AttachedDisk, ...]) -> Iterator[Merge]:
    """Yield a merge for each pair of adjacent files that no snapshot needs to be separate."""
    for disk in attached:
        for lower, upper in mergeable_pairs(state, disk.files):
            yield Merge(disk.target, upper, lower)


def others_over(merge: Merge, pools: Mapping[str, PoolVolumes]) -> set[str]:
    """Return the other overlays of ``merge.lower``, such as a linked clone made by hand.

    The merge would corrupt them, since it changes their backing file.
    """
    return {
        name
        for pool in pools.values()
        for name, lower in pool.below.items()
        if lower == merge.lower and name != merge.upper
    }


def is_quiesced_snapshot(state: DiskState) -> bool:
    """Return whether the new overlays are for a snapshot that needs frozen file systems.

    Deleting a snapshot also creates overlays, so their backing files must be the top files of the
    latest snapshot.
    """
    below = {chain.files[-2] for chain in state.files if len(chain.files) > 1}
    return any(
        snapshot.quiesced and below.issuperset(chain.files[-1] for chain in snapshot.files)
        for snapshot in state.snapshots[-1:]
    )


def _wanted(disk: DiskSpec, chain: DiskFiles, key: str) -> WantedDisk:
    return WantedDisk(
        name=disk.name,
        pool=disk.pool,
        size_gib=disk.size_gib,
        files=chain.files,
        limits=disk.limits,
        key=key,
    )

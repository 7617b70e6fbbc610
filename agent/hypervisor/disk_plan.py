"""Computes the next step that brings a VM's disks to the desired state. Pure.

The caller takes one step, reads the disks again and asks for the next, so an agent that restarts
repeats nothing. A running guest never goes back to an older file: after a power loss, it would be
unclear which of the two holds the latest data. Files that a snapshot needs never change.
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
    """``files`` is the desired backing chain, lowest first; the guest writes to the last."""

    name: str
    pool: str
    size_gib: int
    files: tuple[str, ...]
    limits: IoLimits = IoLimits()


class AttachedDisk(Struct, frozen=True, kw_only=True):
    """A disk of a running guest. ``target`` is its device name in the guest; ``files`` is its
    backing chain, which may start with a copy of an image. ``busy``: libvirt runs a block job on
    it; ``job`` names the job if another tool started it.
    """

    target: str
    size_bytes: int
    files: tuple[str, ...]
    busy: bool = False
    job: str = ""


class DiskCopy(Struct, frozen=True, kw_only=True):
    """The copy of a running guest's disk to ``file``, a volume's name or any other path.

    ``total_bytes`` grows with what the guest writes meanwhile. ``has_all``: nothing else is left to
    be copied.
    """

    file: str
    done_bytes: int
    total_bytes: int
    has_all: bool = False

    @property
    def has_length(self) -> bool:
        """Whether QEMU knows what to copy; before, libvirt says that 0 of 1 bytes are done."""
        return self.done_bytes > 0 or self.total_bytes > 1


class CopyMode(Struct, frozen=True, kw_only=True):
    """``shallow``: only the file that the guest writes to is copied. Its copy lies over ``below``,
    in the copy's pool, or else over the original's backing file. ``mib_per_s``: 0 for no limit.
    ``synchronous``: each write of the guest ends only when the copy has it too.
    """

    shallow: bool = False
    below: str | None = None
    mib_per_s: int = 0
    synchronous: bool = False


WHOLE_COPY = CopyMode()


class Attach(Struct, frozen=True):
    disk: WantedDisk


class Detach(Struct, frozen=True):
    """Ask a guest to release a disk, which may take time. ``disk`` is the prefix of its
    file names.
    """

    target: str
    disk: str


class SwitchToOverlays(Struct, frozen=True):
    """Make a running guest write to new overlays, all from the same moment; ``files`` by target."""

    files: Mapping[str, PoolFile]


class CreateOverlay(Struct, frozen=True):
    """Create the last file of an unused disk as an overlay of the one before it."""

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


DiskStep = Attach | Detach | SwitchToOverlays | CreateOverlay | Resize


class PoolVolumes(Struct, frozen=True, kw_only=True):
    """The volumes of a pool by name: their sizes, their allocated space and their backing files."""

    sizes_bytes: Mapping[str, int]
    allocated_bytes: Mapping[str, int]
    below: Mapping[str, str]


class FollowedDisk(Struct, frozen=True):
    """A disk that goes over from ``old``, which lacks data or is in another pool, to ``new``."""

    disk: WantedDisk
    old: PoolFile
    new: PoolFile


def followed_disks(wanted: tuple[WantedDisk, ...], state: DiskState) -> tuple[FollowedDisk, ...]:
    """Return the disks that the last change gives a complete file, or another pool."""
    if (move := state.move) is not None and move.switching:
        disk, last = next(each for each in wanted if each.name == move.disk), move.files[-1]
        left = PoolFile(pool=move.source, name=last.original)
        return (FollowedDisk(disk, left, PoolFile(pool=move.pool, name=last.copy)),)
    if state.rewound == state.change:
        return ()  # it gave them the incomplete ones; what it discards is older
    old = {disk_of_file(file.name): file for file in state.discarded}
    return tuple(
        FollowedDisk(disk, old[own], PoolFile(pool=disk.pool, name=disk.files[-1]))
        for disk in wanted
        if disk.name in state.lazy and (own := disk_of_file(disk.files[-1])) in old
    )


def wanted_disks(vm_id: str, spec: VmSpec, state: DiskState) -> tuple[WantedDisk, ...]:
    return tuple(
        _wanted(disk, chain)
        for disk, chain in zip(spec.disks, files_of(vm_id, spec, state), strict=True)
    )


def chain_of(name: str, pool: PoolVolumes) -> tuple[str, ...]:
    """Return a file and those below it as far as the pool has them, lowest first."""
    chain: list[str] = []
    while name in pool.sizes_bytes and name not in chain:
        chain.insert(0, name)
        name = pool.below.get(name, "")
    return tuple(chain)


def chain_of_disk(disk: WantedDisk, chains: Collection[tuple[str, ...]]) -> tuple[str, ...]:
    """Return which of a guest's backing chains, lowest file first, is a disk; empty if none is.

    Another tool may have put a file over the recorded one. A volume that was salvaged from this
    very disk has files with like names below its own.
    """
    own = disk_of_file(disk.files[-1])
    similar = (
        chain
        for chain in chains
        if any(disk_of_file(name) == own for name in chain)
        and not any(names_volume(name) and disk_of_file(name) != own for name in chain)
    )
    return next((chain for chain in chains if disk.files[-1] in chain), None) or next(similar, ())


def next_step_running(
    wanted: tuple[WantedDisk, ...], attached: tuple[AttachedDisk, ...]
) -> DiskStep | None:
    """Return the next step for a running guest's disks; None when they are as desired.

    Raises HypervisorError when the guest writes to a file that it must keep.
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
                "first, since only a stopped guest can go back to earlier files"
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
    """Return the next file to delete; None when none is left.

    Raises HypervisorError, before the first deletion, when one of the files is still needed.
    """
    left = [file for file in discarded if file.name in pools[file.pool].sizes_bytes]
    for file in left:
        over = {name for name, below in pools[file.pool].below.items() if below == file.name}
        if over - {each.name for each in left}:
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
        each for each in discarded if each.pool != retained.pool or each.name not in needed
    )


def new_files(vm_id: str, spec: VmSpec, state: DiskState) -> tuple[PoolFile, ...]:
    """Return the files that the last change of a VM's disks added and that the guest writes to."""
    recorded = {each.disk for each in state.files}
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
    """Return an overlay of the file that a VM's guest is to write to: it may hold newer data."""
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
    """Return the recorded files of disks that are no longer in their backing chains.

    Their data is in a file below them, which is still there. If none is, another tool has pulled
    the data up (virsh blockpull), and a snapshot may need the file unchanged.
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
    """Yield each two neighbouring files that no snapshot needs to be separate."""
    for disk in attached:
        for lower, upper in mergeable_pairs(state, disk.files):
            yield Merge(disk.target, upper, lower)


def others_over(merge: Merge, pools: Mapping[str, PoolVolumes]) -> set[str]:
    """Return the other files that lie over the one which a merge would change, as that of a clone
    that somebody has made.
    """
    return {
        name
        for pool in pools.values()
        for name, lower in pool.below.items()
        if lower == merge.lower and name != merge.upper
    }


def is_quiesced_snapshot(state: DiskState) -> bool:
    """Return whether the guest switches to new files for a snapshot that requires a freeze.

    In that case the new files are overlays of the snapshot's own. Deleting a snapshot also creates
    new files.
    """
    below = {each.files[-2] for each in state.files if len(each.files) > 1}
    return any(
        snapshot.quiesced and below.issuperset(each.files[-1] for each in snapshot.files)
        for snapshot in state.snapshots[-1:]
    )


def _wanted(disk: DiskSpec, chain: DiskFiles) -> WantedDisk:
    return WantedDisk(
        name=disk.name,
        pool=disk.pool,
        size_gib=disk.size_gib,
        files=chain.files,
        limits=disk.limits,
    )

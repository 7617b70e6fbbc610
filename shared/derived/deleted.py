"""Derives which deletions keep their disks, and which files those are. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from shared.derived.disk_merges import has_mergeable_files, possible_files
from shared.derived.snapshot_memory import own_memory_files
from shared.derived.vm_properties import (
    all_files,
    change_of_file,
    files_of,
    may_have_run,
    names_volume,
    own_files,
)
from shared.model import AttemptState, ObservedPower, Vm, VmSpec
from shared.parts.attachments import DiskState, PoolFile
from shared.parts.deletion import KeptFiles
from shared.records.deleted import Deleted
from shared.records.volumes import Volume


def why_not_kept(item: Vm | Volume) -> str:
    """Return why the deletion of a VM or volume is final; empty if it can be undeleted."""
    if isinstance(item, Volume):
        named = [*(f for f in item.files[:-1] if not f.startswith("standby-")), *item.files[-1:]]
        if item.salvage is not None or not all(map(names_volume, named)):
            # The VM's own files get the same names if it returns to that node.
            return "it was salvaged from a VM"
        return "" if item.files else "it was never attached"
    if item.cloud is not None:
        return "it is a cloud VM"
    if item.adoption is not None:
        return "it was adopted"
    if item.disks.lazy:
        return "its disks still read from a backup"
    return "it has never run" if _has_never_run(item) else ""


def _has_never_run(vm: Vm) -> bool:
    """A guest that has a start permit may have run without a report."""
    status, attempt = vm.status, vm.status.attempt
    has_ended = attempt is not None and attempt.state is AttemptState.ENDED
    has_failed = has_ended and status.power_seen is ObservedPower.FAILED
    return not may_have_run(vm) and (status.generation == 0 or has_failed)


def base_images(deleted: Deleted) -> set[str]:
    """Return the images that may be backing files of a deleted VM's disks."""
    origins = () if deleted.vm is None else deleted.vm.origins
    return {origin.image for origin in origins if not origin.copied}


def pools_of_deleted(deleted: Deleted) -> set[str]:
    """Return the pools of its files; the node's answer saves deriving them."""
    return set(deleted.used_bytes or (file.pool for file in kept_files(deleted).files))


def without_pools(deleted: Deleted, pools: tuple[str, ...]) -> Deleted:
    """Return a record without its files in some pools."""
    used = deleted.used_bytes and {p: n for p, n in deleted.used_bytes.items() if p not in pools}
    return replace(deleted, lost_pools=(*deleted.lost_pools, *pools), used_bytes=used)


def disk_pools(deleted: Deleted) -> set[str]:
    """Return the pools without which it cannot be undeleted."""
    return {top.pool for tops in _all_files(deleted).needed for top in tops}


def kept_files(deleted: Deleted) -> KeptFiles:
    """Return the files of a deleted VM or volume. An unfinished change may or may not be made."""
    kept, lost = _all_files(deleted), deleted.lost_pools
    return KeptFiles(
        files=tuple(file for file in kept.files if file.pool not in lost),
        needed=tuple(tops for tops in kept.needed if all(top.pool not in lost for top in tops)),
    )


def _all_files(deleted: Deleted) -> KeptFiles:
    if (vm := deleted.vm) is None:
        assert deleted.volume is not None, "it is a VM or a volume"
        volume = deleted.volume
        chain = [PoolFile(pool=volume.pool, name=name) for name in possible_files(volume)]
        # The last change of its VM may have waited for a lost node; records of 0.7 do not say so.
        # An undelete creates no file, so it can be lenient.
        is_of_last_change = change_of_file(chain[-1].name) == volume.change
        may_lack_top = volume.unconfirmed_top is not None or is_of_last_change
        tops = chain[-2:] if may_lack_top else chain[-1:]
        if volume.pivot is not None:
            tops = chain[volume.files.index(volume.pivot.old) :]
        return KeptFiles(files=tuple(reversed(chain)), needed=(tuple(reversed(tops)),))
    states = [(vm.spec, vm.disks)]
    if (before := vm.disks_before) is not None:
        states.append((replace(vm.spec, disks=before.disks), before.state))
    owned, of_volumes = set[PoolFile](), set[PoolFile]()
    for spec, state in states:
        own = own_files(vm.id, spec, state)
        owned |= own.union(own_memory_files(state))
        of_volumes |= all_files(vm.id, spec, state) - own
    if (move := vm.disks.move) is not None:
        owned.update(PoolFile(pool=move.pool, name=file.copy) for file in move.files)
    if (pivot := vm.disks.pivot) is not None and not names_volume(pivot.new):
        owned.add(PoolFile(pool=pivot.pool, name=pivot.new))
    files = sorted(owned - of_volumes, key=lambda f: (-change_of_file(f.name), f.pool, f.name))
    return KeptFiles(files=tuple(files), needed=tuple(_needed(vm, states)))


def _needed(vm: Vm, states: list[tuple[VmSpec, DiskState]]) -> Iterator[tuple[PoolFile, ...]]:
    """Yield the possible top files of each disk and snapshot; they name their backing files."""
    tops = [_tops(vm.id, spec, state) for spec, state in states]
    for key in tops[0]:
        if all(key in of_state for of_state in tops):
            files = dict.fromkeys(of_state[key] for of_state in tops)
            if (pivot := vm.disks.pivot) is not None and key == ("", pivot.disk):
                files[PoolFile(pool=pivot.pool, name=pivot.new)] = None
            yield tuple(files)


def _tops(vm_id: str, spec: VmSpec, state: DiskState) -> dict[tuple[str, str], PoolFile]:
    pools = {disk.name: disk.pool for disk in spec.disks if disk.volume is None}
    chains = [("", chain) for chain in files_of(vm_id, spec, state)]
    # A merge that the record does not know yet may have replaced a snapshot's file.
    if not has_mergeable_files(state):
        chains += [(snapshot.id, chain) for snapshot in state.snapshots for chain in snapshot.files]
    return {
        (snapshot_id, chain.disk): PoolFile(pool=pools[chain.disk], name=chain.files[-1])
        for snapshot_id, chain in chains
        if chain.disk in pools
    }

"""Says what would make this node refuse a revert, or the start after it. Only reads."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping

from agent.drift.guard import DriftGuard, check
from agent.fence import Fence
from agent.hypervisor.disk_plan import PoolVolumes
from agent.hypervisor.disks import read_pools
from agent.storage.disk_changes import DiskChanges
from shared.derived.disk_merges import possible_tops
from shared.derived.vm_properties import files_of
from shared.errors import (
    DiskElsewhere,
    DiskMissing,
    FieldError,
    HypervisorUnavailable,
    PoolSilent,
)
from shared.messages.protocol import Desired
from shared.messages.queries import Query, RevertCheck
from shared.parts.attachments import VmSnapshot
from shared.runtime.codec import pack

# NovaCron's own temporary overlays give way to a revert.
_OWN_PREFIXES = ("vm-", "volume-", "standby-")


async def answer_revert_query(
    changes: DiskChanges, fence: Fence, known: Callable[[], dict[str, Desired]], query: Query
) -> bytes:
    """Return a packed ``RevertCheck``. Raises HypervisorError if the check cannot be made."""
    desired = known().get(query.vm_id)
    snapshots = () if desired is None else desired.disks.snapshots
    snapshot = next((found for found in snapshots if found.id.encode() == query.payload), None)
    if desired is None or snapshot is None:
        raise HypervisorUnavailable("the node does not have the VM's latest record yet")
    blockers: list[FieldError] = []
    try:
        await changes.markers.check_start(desired)
        pools = await read_pools(changes.port, desired)
        merged = {file.name for file in changes.outcome(desired.vm_id).merged}
        blockers += _missing_files(desired, snapshot, pools, merged)
        if not changes.pivots.is_open(desired):  # its new file would be taken for another tool's
            drift = await DriftGuard(changes.port, fence).compare(desired)
            check(desired, drift.foreign_files or (), runs=drift.runs)
        blockers += _foreign_overlays(desired, snapshot, pools)
    except (PoolSilent, DiskElsewhere) as error:
        blockers.append(FieldError("", error.code, str(error)))
    if snapshot.memory is not None:
        blockers += await changes.memory.check_file(snapshot.memory)
    return pack(RevertCheck(blockers=tuple(blockers)))


def _missing_files(
    desired: Desired, snapshot: VmSnapshot, pools: Mapping[str, PoolVolumes], merged: set[str]
) -> Iterator[FieldError]:
    """A disk that the snapshot lacks keeps its present files, which the start needs too."""
    saved = {chain.disk: chain for chain in snapshot.files}
    present = files_of(desired.vm_id, desired.spec, desired.disks)
    for disk, chain in zip(desired.spec.disks, present, strict=True):
        for name in saved.get(disk.name, chain).files:
            names = possible_tops(desired.disks, name)
            if pools[disk.pool].sizes_bytes.keys().isdisjoint(names) and name not in merged:
                why = f"volume {name!r} of disk {disk.name!r} is missing in pool {disk.pool!r}"
                yield FieldError("", DiskMissing.code, f"{why}: put it back, or restore a backup")


def _foreign_overlays(
    desired: Desired, snapshot: VmSnapshot, pools: Mapping[str, PoolVolumes]
) -> Iterator[FieldError]:
    """Yield the files of other tools that are backed by a file which the revert deletes."""
    saved = (chain for other in desired.disks.snapshots for chain in other.files)
    retained = {name for chain in saved for name in chain.files}
    reverted = {chain.disk for chain in snapshot.files}
    present = (chain for chain in desired.disks.files if chain.disk in reverted)
    discarded = {name for chain in present for name in chain.files} - retained
    for pool, volumes in pools.items():
        for name, below in sorted(volumes.below.items()):
            if below in discarded and not name.startswith(_OWN_PREFIXES):
                why = f"{name!r} in pool {pool!r} is an overlay of {below!r}"
                remedy = "which the revert deletes: move the overlay away first"
                yield FieldError("", "foreign_overlay", f"{why}, {remedy}")

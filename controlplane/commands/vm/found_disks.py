"""Updates a restored VM's disks from the files that its running guest uses.

The backup does not contain the snapshots and volumes created after it; the guest writes to them.
A container VM may have a later image, which must never run with the backup's settings:
``commands/cluster/found_settings.py`` finds the right ones.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from itertools import pairwise

from msgspec.structs import replace

from controlplane.commands.conditions import with_condition
from controlplane.commands.deleted.freed_volumes import free_volumes
from controlplane.commands.operations import put_vm
from controlplane.commands.resources.returning_records import free_name
from controlplane.commands.transaction import Transaction
from controlplane.commands.vm.disks import without_disk, without_files
from controlplane.commands.vm.moved_disks import with_found_pivot
from shared.derived.vm_properties import (
    SETTINGS_KNOWN,
    all_files,
    attempt_generation,
    change_of_file,
    disk_of_file,
    files_of,
    first_file,
    follows_backup,
    is_inherited,
    switches_pool,
)
from shared.model import Condition, DiskSpec, Vm
from shared.parts.attachments import DiskFiles, DiskState, VmSnapshot
from shared.parts.restores import NUMBERS_PER_S
from shared.records.deleted import Deleted
from shared.records.volumes import Volume

# The files of each disk; the guest writes to the last.
Found = tuple[tuple[str, ...], ...]


def follow_guest(transaction: Transaction, vm: Vm, found: Found, plain: Collection[str] = ()) -> Vm:
    """Return a VM with the disks in its record that its guest uses.

    ``plain`` are overlays that are known to have no snapshot below them.
    """
    vm = with_found_pivot(vm, {name for files in found for name in files})
    known = {file.name for file in all_files(vm.id, vm.spec, vm.disks)}
    vm = _with_past_merges(transaction, _in_pools_of_copies(transaction, vm, found), found)
    vm = _with_files(transaction, vm, found)
    for files in found:
        volume = _volume_of(transaction, disk_of_file(files[-1])) if files else None
        if volume is not None and all(disk.volume != volume.id for disk in vm.spec.disks):
            known.update(volume.files)
            vm = _with_volume(transaction, vm, volume, files)
    return _with_snapshots(transaction, vm, known.union(plain))


def _volume_of(transaction: Transaction, disk_id: str) -> Volume | None:
    """Return the volume that a guest uses; one that the backup has as deleted was undeleted."""
    deleted = transaction.find(Deleted, disk_id)
    if deleted is None or deleted.volume is None:
        return transaction.find(Volume, disk_id)
    transaction.delete(Deleted, disk_id)
    name = free_name(transaction, Volume, deleted.name, deleted.tenant, [])
    transaction.put(volume := replace(deleted.volume, name=name))
    return volume


def backing_files(found: Found) -> dict[str, str]:
    """Return the backing file of each file in a guest's chains; empty for the lowest."""
    return {name: lower for files in found for lower, name in pairwise(("", *files))}


def without_doubtful_snapshots(transaction: Transaction, vm: Vm, below: Mapping[str, str]) -> Vm:
    """Return a restored VM without the snapshots that a merge may have overwritten.

    ``below`` has its files on its node, each with its backing file. A recorded file that skips
    others proves a merge. If an unrecorded file has replaced the one above a snapshot, the VM was
    reverted, or that file was merged into the snapshot's. Only a record copy tells which, so the
    snapshot gets a name that promises no state.
    """
    cluster = transaction.cluster()
    if cluster is None or cluster.restored is None:
        return vm
    if vm.disks.pivot is not None and vm.disks.pivot.old not in below:
        vm = with_found_pivot(vm, below)
    known = {file.name for file in all_files(vm.id, vm.spec, vm.disks)}
    # By file: the number of its newest overlay that the restore has lost.
    lost = {
        below[name]: change_of_file(name)
        for name in sorted(below.keys() - known, key=change_of_file)
        if disk_of_file(name) == disk_of_file(below[name])
        if change_of_file(name) < cluster.epoch * NUMBERS_PER_S
    }
    overwritten, doubtful = set[str](), dict[str, int]()
    for chain in (*vm.disks.files, *(c for saved in vm.disks.snapshots for c in saved.files)):
        for index, (lower, upper) in enumerate(pairwise(chain.files)):
            if below.get(upper) in chain.files[:index]:
                overwritten.update(chain.files[chain.files.index(below[upper]) : index])
            # A merge leaves a later number than the next: upper needs an overlay first.
            elif upper not in below and lost.get(lower, 0) > change_of_file(upper) + 1:
                doubtful[lower] = change_of_file(upper)
    if (before := vm.disks_before) is not None:
        before = replace(before, state=_without(before.state, overwritten, doubtful))
    return replace(vm, disks=_without(vm.disks, overwritten, doubtful), disks_before=before)


def _without(state: DiskState, overwritten: set[str], doubtful: Mapping[str, int]) -> DiskState:
    """Drop or rename snapshots by their last files."""
    snapshots = []
    for snapshot in state.snapshots:
        # The operation of its clone deletes a temporary one.
        tops = [] if snapshot.temporary else [chain.files[-1] for chain in snapshot.files]
        if overwritten.isdisjoint(tops):
            numbers = [doubtful[top] for top in tops if top in doubtful]
            snapshots.append(_as_recovered(snapshot, min(numbers)) if numbers else snapshot)
    return replace(state, snapshots=tuple(snapshots))


def _as_recovered(snapshot: VmSnapshot, number: int) -> VmSnapshot:
    memory = snapshot.memory and replace(snapshot.memory, is_outdated=True)
    return replace(snapshot, name=f"recovered-{number}", quiesced=False, schedule="", memory=memory)


def without_past_discards(vm: Vm, generation: int) -> Vm:
    """Return a restored VM that deletes no files for a change after which a guest has started.

    If that change was made, they are gone. If it was rolled back, they have the guest's data.
    """
    if generation <= attempt_generation(vm) or vm.disks.lazy or vm.disks.move is not None:
        return vm
    return replace(vm, disks=replace(vm.disks, discarded=()))


def root_files(vm: Vm) -> tuple[str, ...]:
    return files_of(vm.id, vm.spec, vm.disks)[0].files


def has_other_image(recorded: Vm, found: Vm) -> bool:
    """Return whether a container VM's root disk was replaced, rather than extended or merged."""
    return recorded.spec.container is not None and root_files(found)[0] not in root_files(recorded)


def with_replaced_root(vm: Vm) -> Vm:
    """Return a VM whose snapshots and standby copies are known to have an earlier image."""
    root, lowest = vm.spec.disks[0], root_files(vm)[0]
    snapshots = (
        replace(
            snapshot,
            files=tuple(c for c in snapshot.files if c.disk != root.name or c.files[0] == lowest),
        )
        for snapshot in vm.disks.snapshots
    )
    state = replace(
        vm.disks,
        snapshots=tuple(snapshot for snapshot in snapshots if snapshot.files),
        rewound=vm.disks.change,
        misleading=None,
    )
    return replace(vm, disks=state)


def with_unknown_settings(
    transaction: Transaction, vm: Vm, why: str = "its settings are still the backup's"
) -> Vm:
    """Return a VM that starts only with a next image, which its user has to name."""
    message = (
        f"it may have another image than in the restored backup, and {why}: check its mounts and "
        f"other settings, and set them with the image (novacron vm set {vm.name} --image IMAGE)"
    )
    unknown = Condition(
        type=SETTINGS_KNOWN,
        status=False,
        reason="settings_unknown",
        message=message,
        since=transaction.now,
    )
    # Without a source, every image counts as another one.
    disks = (replace(vm.spec.disks[0], source=None), *vm.spec.disks[1:])
    return replace(
        vm, spec=replace(vm.spec, disks=disks), status=with_condition(vm.status, unknown)
    )


def _with_past_merges(transaction: Transaction, vm: Vm, found: Found) -> Vm:
    """Apply to a restored VM's snapshots the merges that its node has made since the backup.

    A file missing from the middle of the guest's chain was merged into the one below. A snapshot
    of the lower file alone had been deleted by then, and its data is overwritten.
    """
    cluster = transaction.cluster()
    if cluster is None or cluster.restored is None:
        return vm
    if vm.disks.change > cluster.epoch * NUMBERS_PER_S:
        return vm
    in_use = {name for files in found for name in files}
    merged: list[tuple[str, str]] = []
    for chain in vm.disks.files:
        kept = [index for index, name in enumerate(chain.files) if name in in_use]
        for low, high in pairwise(kept):
            merged += pairwise(chain.files[low:high])
    gone = {upper for _, upper in merged}
    snapshots = []
    for snapshot in vm.disks.snapshots:
        names = {name for chain in snapshot.files for name in chain.files}
        is_overwritten = any(lower in names and upper not in names for lower, upper in merged)
        # The operation of its clone deletes a temporary one.
        if snapshot.temporary or not is_overwritten:
            snapshots.append(replace(snapshot, files=without_files(snapshot.files, gone)))
    return replace(vm, disks=replace(vm.disks, snapshots=tuple(snapshots)))


def _with_snapshots(transaction: Transaction, vm: Vm, known: set[str]) -> Vm:
    """Record a snapshot below each overlay that a restore has lost, so that no merge destroys it.

    All overlays of one snapshot have the number of its change.
    """
    cluster = transaction.cluster()
    if cluster is None or cluster.restored is None:
        return vm
    tops = {chain.files[-1] for snapshot in vm.disks.snapshots for chain in snapshot.files}
    by_change: dict[int, list[DiskFiles]] = {}
    for chain in vm.disks.files:
        for count, (lower, overlay) in enumerate(pairwise(chain.files), start=1):
            change = change_of_file(overlay)
            is_lost = overlay not in known and change < cluster.epoch * NUMBERS_PER_S
            if is_lost and lower not in tops and disk_of_file(lower) == disk_of_file(overlay):
                by_change.setdefault(change, []).append(replace(chain, files=chain.files[:count]))
    recovered = (
        VmSnapshot(
            id=transaction.new_id("snapshot"),
            name=f"recovered-{change}",
            created_at=transaction.now,
            files=tuple(chains),
        )
        for change, chains in sorted(by_change.items())
    )
    return replace(vm, disks=replace(vm.disks, snapshots=(*vm.disks.snapshots, *recovered)))


def _in_pools_of_copies(transaction: Transaction, vm: Vm, found: Found) -> Vm:
    """Return a VM with the pools of its standby's copies, if it has started from one since."""
    recorded = {name for file in vm.disks.files for name in file.files}
    lowest = [files[0] for files in found if files and files[0] not in recorded]
    pools = {
        (disk.name, disk.volume): disk.pool
        for series in transaction.standby_series_of(vm.id)
        if any(name.startswith(f"{series.id}.") for name in lowest)
        for disk in series.disks
    }
    disks = tuple(replace(d, pool=pools.get((d.name, d.volume), d.pool)) for d in vm.spec.disks)
    if disks == vm.spec.disks:
        return vm
    for disk in disks:
        volume = transaction.find(Volume, disk.volume or "")
        if volume is not None and volume.pool != disk.pool:
            transaction.put(replace(volume, pool=disk.pool, updated_at=transaction.now))
    return replace(vm, spec=replace(vm.spec, disks=disks))


def _with_files(transaction: Transaction, vm: Vm, found: Found) -> Vm:
    """Take over the files of the VM's own disks.

    Snapshots stay as recorded: the files of deleted ones are gone as well.
    """
    by_disk = {disk_of_file(files[-1]): files for files in found if files}
    known = files_of(vm.id, vm.spec, vm.disks)
    made_of = []
    for disk, each in zip(vm.spec.disks, known, strict=True):
        own = disk_of_file(first_file(vm.id, disk))
        files = _own_files(by_disk.get(own, ()))
        made_of.append(replace(each, files=files) if files else each)
    follows = follows_backup(vm) or switches_pool(vm)
    old = {file.name for file in vm.disks.discarded} if follows else set()
    if any(files[-1] in old for files in by_disk.values()):
        return vm  # Its disks still follow into other files, and that change goes on.
    if tuple(made_of) == known:
        return vm
    # A change that was in progress at the time of the backup has ended.
    free_volumes(transaction, vm, retained=vm.spec.disks)
    lazy = () if old else vm.disks.lazy
    state = replace(vm.disks, files=tuple(made_of), discarded=(), lazy=lazy, pivot=None)
    if switches_pool(vm):
        state = replace(state, move=None)
    if vm.spec.container is not None and made_of[0].files[0] != known[0].files[0]:
        # It has got another image since the backup.
        disks = (replace(vm.spec.disks[0], source=None), *vm.spec.disks[1:])
        vm = replace(vm, spec=replace(vm.spec, disks=disks))
    return replace(vm, disks=state, disks_before=None)


def _own_files(chain: tuple[str, ...]) -> tuple[str, ...]:
    """Return the files of a backing chain that belong to its disk."""
    return tuple(
        name
        for name in chain
        if disk_of_file(name) == disk_of_file(chain[-1]) or is_inherited(name, chain[-1])
    )


def _with_volume(transaction: Transaction, vm: Vm, volume: Volume, files: tuple[str, ...]) -> Vm:
    """Attach a volume that the guest uses, and detach it elsewhere: it has one writer."""
    holder = None if volume.vm in (None, vm.id) else transaction.find(Vm, volume.vm or "")
    if holder is not None:
        put_vm(transaction, without_disk(holder, volume.disk))
    used_names = {disk.name for disk in vm.spec.disks}
    name = next(n for n in (volume.disk, volume.name, volume.id) if n and n not in used_names)
    disk = DiskSpec(
        name=name,
        size_gib=volume.size_gib,
        pool=volume.pool,
        volume=volume.id,
        limits=volume.limits,
    )
    own = _own_files(files)
    recorded = (*vm.disks.files, DiskFiles(disk=name, files=own))
    attached = replace(volume, vm=vm.id, disk=name, deleting=False, pivot=None, restore="")
    transaction.put(replace(attached, updated_at=transaction.now))
    spec = replace(vm.spec, disks=(*vm.spec.disks, disk))
    return replace(
        vm, spec=spec, disks=replace(vm.disks.with_key(name, volume.key), files=recorded)
    )

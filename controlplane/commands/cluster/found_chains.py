"""Gives a restored VM the pools, backing chains and volumes of its record copy.

A revert deletes the recorded top file, a restore in place keeps it as a snapshot, and a move
deletes all files. So a start from the restored record would fail, or run on other data. A running
guest shows its files, but not their pools, and must confirm the copy. No file is discarded.
"""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.commands.cluster.found_keys import claim_key
from controlplane.commands.cluster.found_removals import with_ended_change
from controlplane.commands.cluster.found_snapshots import is_newer
from controlplane.commands.cluster.found_volumes import take_volume
from controlplane.commands.cluster.record_copy import RecordCopy, continues_backup
from controlplane.commands.transaction import Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, has_level
from controlplane.commands.vm.disks import update_volumes
from controlplane.commands.vm.found_disks import Found, has_other_image
from shared.derived.vm_properties import (
    all_files,
    change_of_file,
    disk_of_file,
    disks_change,
    files_of,
    switches_pool,
)
from shared.model import Node, Vm
from shared.parts.attachments import VmSnapshot
from shared.records.volumes import Volume

# A disk's name and volume.
_Disk = tuple[str, str | None]


def with_copied_disks(
    transaction: Transaction, vm: Vm, copy: RecordCopy, node: Node, guest: Found | None = None
) -> Vm:
    """Return a VM, found on a node, with its copy's files, volumes and snapshots.

    It stays as it is if its node can report all that has changed since the backup.
    """
    newer = copy.vm
    if not has_level(transaction, REVIEW_LEVEL):
        return vm
    if not _describes_disks(copy, vm, node, guest):
        return vm if guest is None else _with_earlier_moves(transaction, vm, copy, node, guest)
    moved, was_changing = _moved_disks(vm, newer), _is_changing(vm)
    is_later = continues_backup(transaction.cluster(), copy)
    is_outdated = is_later and (was_changing or _has_other_files(vm, newer, runs=bool(guest)))
    if not is_outdated and (moved or was_changing or guest):
        return vm
    if any(claim_key(transaction, key, vm.tenant) for key in moved.values() if key):
        return vm
    if was_changing:
        vm = with_ended_change(transaction, vm, copy)
    if is_outdated:
        vm = _with_moves(transaction, vm, copy, node)
    names = {disk.name for disk in vm.spec.disks}
    volumes = {volume.id: volume for volume in copy.volumes}
    added = tuple(
        disk
        for disk in newer.spec.disks
        if disk.name not in names and (volume := volumes.get(disk.volume or ""))
        if take_volume(transaction, vm, volume, node)
    )
    is_rewound = newer.disks.rewound > vm.disks.rewound
    if not (added or is_rewound or is_outdated):
        return vm
    state = vm.disks
    for disk in added:
        state = state.with_key(disk.name, newer.disks.key_of(disk.name))
    if is_rewound:
        state = replace(state, rewound=newer.disks.rewound, misleading=None)
        vm = replace(vm, generation_id=newer.generation_id)
    spec = replace(vm.spec, disks=(*vm.spec.disks, *added))
    return _with_chains(transaction, replace(vm, spec=spec, disks=state), copy)


def copy_for_guest(
    transaction: Transaction, copy: RecordCopy, node_name: str, guest: Found
) -> RecordCopy:
    """Return a copy as one of a guest's node, if the guest has migrated there with its files."""
    return replace(copy, node=node_name) if _has_bases(transaction, copy, guest) else copy


def without_live_discards(transaction: Transaction, vm: Vm, copy: RecordCopy | None) -> Vm:
    """Return a VM that deletes no file of a later copy, as after a rollback that came too late."""
    if vm.disks.lazy or vm.disks.move or copy is None:
        return vm
    if not (vm.disks.discarded and continues_backup(transaction.cluster(), copy)):
        return vm
    live = all_files(vm.id, copy.vm.spec, copy.vm.disks)
    discarded = tuple(file for file in vm.disks.discarded if file not in live)
    return replace(vm, disks=replace(vm.disks, discarded=discarded))


def _has_bases(transaction: Transaction, copy: RecordCopy, guest: Found) -> bool:
    """Return whether a guest uses a later copy's lowest files, which each disk move renames."""
    used = {name for files in guest for name in files}
    is_later = continues_backup(transaction.cluster(), copy) and not switches_pool(copy.vm)
    return is_later and bool(used) and all(files[0] in used for files in _chains(copy.vm).values())


def _with_earlier_moves(
    transaction: Transaction, vm: Vm, copy: RecordCopy, node: Node, guest: Found
) -> Vm:
    """Return a VM with the finished moves in a copy that was made amid another change."""
    moved = _moved_disks(vm, copy.vm)
    is_plain = not (_is_changing(vm) or _is_special(vm) or _is_special(copy.vm))
    if not (moved and is_plain and _has_bases(transaction, copy, guest)):
        return vm
    if any(claim_key(transaction, key, vm.tenant) for key in moved.values() if key):
        return vm
    return _with_moves(transaction, vm, copy, node)


def _with_chains(transaction: Transaction, vm: Vm, copy: RecordCopy) -> Vm:
    """Return a VM with the copy's sizes, files and newer snapshots of the disks that both have."""
    newer, own = copy.vm, _chains(vm)
    sizes = {d.name: d.size_gib for d in newer.spec.disks if (d.name, d.volume) in own}
    disks = tuple(
        replace(disk, size_gib=max(disk.size_gib, sizes.get(disk.name, 0)))
        for disk in vm.spec.disks
    )
    update_volumes(transaction, disks)
    files = {chain.disk: chain for chain in vm.disks.files if chain.disk not in sizes}
    files |= {chain.disk: chain for chain in newer.disks.files if chain.disk in sizes}
    snapshots = (*vm.disks.snapshots, *_newer_snapshots(vm, newer, set(sizes)))
    needed = {snapshot.firmware for snapshot in snapshots}
    for saved in copy.firmware:
        if saved.id in needed:
            transaction.put(saved)
    state = replace(vm.disks, files=tuple(files.values()), snapshots=snapshots, discarded=())
    return replace(vm, spec=replace(vm.spec, disks=disks), disks=state)


def _with_moves(transaction: Transaction, vm: Vm, copy: RecordCopy, node: Node) -> Vm:
    """Return a VM whose disks and recorded snapshots are where its copy has them."""
    newer, own = copy.vm, _chains(vm)
    pools = {d.name: d.pool for d in newer.spec.disks if (d.name, d.volume) in own}
    state = vm.disks
    for name in pools:
        state = state.with_key(name, newer.disks.key_of(name))
    for copied in copy.volumes:
        volume = transaction.find(Volume, copied.id)
        if volume is not None and volume.vm == vm.id and volume.disk in pools:
            volume = replace(volume, key=copied.key, is_encrypted=copied.is_encrypted)
            transaction.put(replace(volume, pool=copied.pool, node=node.id, files=copied.files))
    theirs = {snapshot.id: snapshot for snapshot in newer.disks.snapshots}

    def moved(snapshot: VmSnapshot) -> VmSnapshot:
        other = theirs.get(snapshot.id, snapshot)
        chains = {chain.disk: chain for chain in other.files if chain.disk in pools}
        files = tuple(chains.get(chain.disk, chain) for chain in snapshot.files)
        return replace(snapshot, files=files, memory=other.memory)

    whole = {origin.disk for origin in newer.origins if origin.copied}
    disks = (replace(disk, pool=pools.get(disk.name, disk.pool)) for disk in vm.spec.disks)
    return replace(
        vm,
        spec=replace(vm.spec, disks=tuple(disks)),
        disks=replace(state, snapshots=tuple(map(moved, state.snapshots))),
        origins=tuple(replace(o, copied=o.copied or o.disk in whole) for o in vm.origins),
        status=replace(vm.status, encrypted_disks=newer.status.encrypted_disks),
    )


def _describes_disks(copy: RecordCopy, vm: Vm, node: Node, guest: Found | None) -> bool:
    """Return whether a copy has the node's files, and the record can take them.

    The node itself reports a container's image and a standby's files.
    """
    newer = copy.vm
    if copy.node != node.name or not is_newer(copy, vm, node.name):
        return False
    if _is_special(vm, newer) or _is_special(newer) or has_other_image(vm, newer):
        return False
    ours, theirs = _chains(vm), _chains(newer)
    if guest is None:
        if newer.disks.move:  # Its node may have switched to the copies.
            return False
    elif {files[-1:] for files in guest} != {files[-1:] for files in theirs.values()}:
        return False
    return not (disks_change(newer) or newer.disks.pivot) and all(
        disk_of_file(files[0]) == disk_of_file(theirs.get(disk, files)[0])
        for disk, files in ours.items()
    )


def _is_changing(vm: Vm) -> bool:
    return bool(disks_change(vm) or vm.disks.pivot)


def _is_special(vm: Vm, newer: Vm | None = None) -> bool:
    """Return whether more than a VM's files depends on how a change of its disks has ended.

    The firmware of a revert or restore is right if a ``newer`` record shows that it was made.
    """
    if (before := vm.disks_before) is not None:
        was_made = newer and before.state.rewound < vm.disks.rewound == newer.disks.rewound
        has_firmware = (before.uefi_variables is not None or before.tpm_replaced) and not was_made
        if has_firmware or before.refused or vm.next_image or vm.status.backup:
            return True
    return bool(vm.disks.lazy or vm.deleting or vm.adoption or vm.transit)


def _chains(vm: Vm) -> dict[_Disk, tuple[str, ...]]:
    chains = zip(vm.spec.disks, files_of(vm.id, vm.spec, vm.disks), strict=True)
    return {(disk.name, disk.volume): chain.files for disk, chain in chains}


def _moved_disks(vm: Vm, newer: Vm) -> dict[str, str]:
    """Return the disks that have got another pool or key, each with its key."""
    ours = {(d.name, d.volume): (d.pool, vm.disks.key_of(d.name)) for d in vm.spec.disks}
    theirs = {(d.name, d.volume): (d.pool, newer.disks.key_of(d.name)) for d in newer.spec.disks}
    return {disk[0]: place[1] for disk, place in theirs.items() if ours.get(disk, place) != place}


def _has_other_files(vm: Vm, newer: Vm, *, runs: bool) -> bool:
    """Return whether a copy's disks differ in a way that their node may not report.

    It knows only its own moves, of which two may have led back to the recorded pool. Without a
    guest, it finds a newer top file only in a definition, which a migrated VM lacks.
    """
    theirs = _chains(newer)
    return bool(_moved_disks(vm, newer)) or any(
        other[0] != files[0] or (not runs and other[-1] != files[-1])
        for disk, files in _chains(vm).items()
        if (other := theirs.get(disk))
    )


def _newer_snapshots(vm: Vm, newer: Vm, disks: set[str]) -> list[VmSnapshot]:
    """Return the copy's other snapshots of some disks; no schedule deletes them."""
    ids, names = {s.id for s in vm.disks.snapshots}, {s.name for s in vm.disks.snapshots}
    found = []
    for snapshot in newer.disks.snapshots:
        files = tuple(chain for chain in snapshot.files if chain.disk in disks)
        if files and snapshot.id not in ids and not snapshot.temporary:
            spare = f"recovered-{change_of_file(files[0].files[-1]) + 1}"
            name = spare if snapshot.name in names else snapshot.name
            found.append(replace(snapshot, name=name, files=files, schedule="", memory=None))
    return found

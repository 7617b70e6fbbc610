"""Gives a stopped VM the reverts, restores and volumes that a restore has lost, from its copy.

Only a guest shows which files it uses. A revert deletes the recorded top file, and a restore in
place keeps it as a snapshot, so a start from the restored record would fail, or run on other data.
No file is discarded.
"""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.commands.cluster.found_snapshots import is_newer
from controlplane.commands.cluster.found_volumes import take_volume
from controlplane.commands.cluster.record_copy import RecordCopy
from controlplane.commands.transaction import Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, has_level
from controlplane.commands.vm.disks import update_volumes
from controlplane.commands.vm.found_disks import has_other_image
from shared.derived.vm_properties import change_of_file, disk_of_file, disks_change, files_of
from shared.model import Node, Vm
from shared.parts.attachments import VmSnapshot


def with_copied_disks(transaction: Transaction, vm: Vm, copy: RecordCopy, node: Node) -> Vm:
    """Return a VM, found stopped on a node, with its copy's files, volumes and snapshots.

    It stays as it is unless it was rewound, or has got a volume, since the backup.
    """
    newer = copy.vm
    if not (has_level(transaction, REVIEW_LEVEL) and _describes_disks(copy, vm, node)):
        return vm
    names = {disk.name for disk in vm.spec.disks}
    volumes = {volume.id: volume for volume in copy.volumes}
    added = [
        disk
        for disk in newer.spec.disks
        if disk.name not in names and (volume := volumes.get(disk.volume or ""))
        if take_volume(transaction, vm, volume, node)
    ]
    if not added and newer.disks.rewound <= vm.disks.rewound:
        return vm
    own = {(disk.name, disk.volume) for disk in (*vm.spec.disks, *added)}
    sizes = {d.name: d.size_gib for d in newer.spec.disks if (d.name, d.volume) in own}
    disks = tuple(
        replace(disk, size_gib=max(disk.size_gib, sizes.get(disk.name, 0)))
        for disk in (*vm.spec.disks, *added)
    )
    update_volumes(transaction, disks)
    files = {chain.disk: chain for chain in vm.disks.files}
    files |= {chain.disk: chain for chain in newer.disks.files if chain.disk in sizes}
    snapshots = (*vm.disks.snapshots, *_newer_snapshots(vm, newer, set(sizes)))
    needed = {snapshot.firmware for snapshot in snapshots}
    for saved in copy.firmware:
        if saved.id in needed:
            transaction.put(saved)
    state = replace(vm.disks, files=tuple(files.values()), snapshots=snapshots, discarded=())
    for disk in added:
        state = state.with_key(disk.name, newer.disks.key_of(disk.name))
    if newer.disks.rewound > state.rewound:
        state = replace(state, rewound=newer.disks.rewound, misleading=None)
        vm = replace(vm, generation_id=newer.generation_id)
    return replace(vm, spec=replace(vm.spec, disks=disks), disks=state)


def _describes_disks(copy: RecordCopy, vm: Vm, node: Node) -> bool:
    """Return whether a copy has the node's files, and the record's disks differ in nothing else.

    The node itself reports another pool, a key, a container's image, and a standby's files.
    """
    newer = copy.vm
    if copy.node != node.name or not is_newer(copy, vm, node.name):
        return False
    if not (_is_at_rest(vm) and _is_at_rest(newer)) or has_other_image(vm, newer):
        return False
    ours, theirs = _whereabouts(vm), _whereabouts(newer)
    return all(theirs.get(disk, place) == place for disk, place in ours.items())


def _is_at_rest(vm: Vm) -> bool:
    is_changing = disks_change(vm) or vm.disks.lazy or vm.disks.move or vm.disks.pivot
    return not (is_changing or vm.deleting or vm.adoption or vm.transit)


def _whereabouts(vm: Vm) -> dict[tuple[str, str | None], tuple[str, str, str]]:
    """Return each disk's pool, its key, and what its lowest file belongs to."""
    chains = zip(vm.spec.disks, files_of(vm.id, vm.spec, vm.disks), strict=True)
    return {
        (disk.name, disk.volume): (disk.pool, vm.disks.key_of(disk.name), disk_of_file(c.files[0]))
        for disk, c in chains
    }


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

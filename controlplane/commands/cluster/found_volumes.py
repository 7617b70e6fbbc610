"""Records the volumes that a VM has gained or lost since the restored backup, from its copy."""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.commands.cluster.found_keys import claim_key
from controlplane.commands.cluster.found_nics import continues_backup
from controlplane.commands.cluster.record_copy import RecordCopy
from controlplane.commands.deleted.freed_volumes import free_volumes
from controlplane.commands.resources.returning_records import free_name
from controlplane.commands.transaction import Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, has_level
from controlplane.commands.vm.disks import without_disk
from controlplane.commands.vm.found_disks import Found
from shared.derived.pools import configured_pools
from shared.derived.vm_properties import disk_of_file, names_volume
from shared.model import Node, Vm
from shared.records.deleted import Deleted
from shared.records.pools import Pool
from shared.records.volumes import Volume


def added_volume_ids(vm: Vm, found: Found) -> set[str]:
    """Return the volumes that a guest uses, and its record lacks."""
    return _used_volume_ids(found) - _volume_ids(vm)


def unused_volume_ids(vm: Vm, found: Found) -> set[str]:
    """Return the volumes of a record that its guest is known not to use."""
    return _volume_ids(vm) - _used_volume_ids(found) if found and all(found) else set()


def without_detached_volumes(
    transaction: Transaction, vm: Vm, copy: RecordCopy, guest: Found | None = None
) -> Vm:
    """Return a VM without the volumes that were detached since the backup. No file is discarded.

    They may be deleted by now, or on another node, and its next start would fail. ``guest`` are the
    files of its guest, if it runs.
    """
    is_changing = vm.disks_before or vm.disks.lazy or vm.disks.move or vm.disks.pivot
    if is_changing or not continues_backup(transaction.cluster(), copy):
        return vm
    unused = _volume_ids(vm) if guest is None else unused_volume_ids(vm, guest)
    detached = unused - _volume_ids(copy.vm)
    in_snapshots = {chain.disk for snapshot in vm.disks.snapshots for chain in snapshot.files}
    for disk in vm.spec.disks:
        known = transaction.find(Volume, disk.volume or "")
        if known is None or known.id not in detached or disk.name in in_snapshots:
            continue
        left = without_disk(vm, disk.name)
        free_volumes(transaction, vm, retained=left.spec.disks)
        # The copy of a VM that has got it since must still count as newer.
        freed = transaction.resource(Volume, known.id)
        transaction.put(replace(freed, updated_at=known.updated_at))
        vm = left
    return vm


def _volume_ids(vm: Vm) -> set[str]:
    return {disk.volume for disk in vm.spec.disks if disk.volume}


def _used_volume_ids(found: Found) -> set[str]:
    return {disk_of_file(files[-1]) for files in found if files and names_volume(files[-1])}


def take_used_volumes(
    transaction: Transaction, vm: Vm, copy: RecordCopy, node: Node, found: Found
) -> None:
    """Record the newer volumes of a running guest; ``follow_guest`` then gives them to its VM."""
    added = added_volume_ids(vm, found)
    for volume in copy.volumes if has_level(transaction, REVIEW_LEVEL) else ():
        if volume.id in added:
            take_volume(transaction, vm, volume, node)


def is_newer_volume(transaction: Transaction, copied: Volume) -> bool:
    """Return whether a copy's volume has changed since its record, or has none."""
    known = transaction.find(Volume, copied.id)
    return known is None or known.updated_at < copied.updated_at


def take_volume(transaction: Transaction, vm: Vm, volume: Volume, node: Node) -> bool:
    """Record a copy's volume as attached, unless a record may know better; return whether it is."""
    known = transaction.find(Volume, volume.id)
    if not is_newer_volume(transaction, volume) or (known and (known.vm or known.deleting)):
        return False
    # Its pool may be newer than the backup, and the VM could not start without it.
    pools = {disk.pool for disk in vm.spec.disks}.union(configured_pools(node))
    if volume.pool not in pools and transaction.by_name(Pool, volume.pool) is None:
        return False
    if transaction.find(Deleted, volume.id) is not None:
        return False
    if volume.key and claim_key(transaction, volume.key, vm.tenant):
        return False
    name = known.name if known else free_name(transaction, Volume, volume.name, vm.tenant, [])
    change = max(volume.change, vm.disks.change)
    transaction.put(replace(volume, name=name, node=volume.node and node.id, change=change))
    return True

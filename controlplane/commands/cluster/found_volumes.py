"""Records the volumes that were attached to a VM after the restored backup, from its copy."""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.commands.cluster.found_keys import claim_key
from controlplane.commands.cluster.record_copy import RecordCopy
from controlplane.commands.resources.returning_records import free_name
from controlplane.commands.transaction import Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, has_level
from controlplane.commands.vm.found_disks import Found
from shared.derived.pools import configured_pools
from shared.derived.vm_properties import disk_of_file, names_volume
from shared.model import Node, Vm
from shared.records.deleted import Deleted
from shared.records.pools import Pool
from shared.records.volumes import Volume


def added_volume_ids(vm: Vm, found: Found) -> set[str]:
    """Return the volumes that a guest uses, and its record lacks."""
    used = {disk_of_file(files[-1]) for files in found if files and names_volume(files[-1])}
    return used - {disk.volume for disk in vm.spec.disks}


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

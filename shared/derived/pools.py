"""Derives from records which nodes have a storage pool, and what it holds. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from msgspec import Struct

from shared.derived.deleted import kept_files, pools_of_deleted
from shared.derived.disk_merges import possible_files
from shared.derived.snapshot_memory import memory_files, memory_gib
from shared.derived.vm_properties import all_files, nodes_of
from shared.model import Node, Vm
from shared.records.deleted import Deleted
from shared.records.pools import Pool
from shared.records.standbys import StandbySeries, gib_by_pool
from shared.records.volumes import Volume


class Consumer(Struct, frozen=True, gc=False):
    """A record that has files in a pool on ``nodes``, or will have once it is placed."""

    record: Vm | Volume | StandbySeries | Deleted
    nodes: tuple[str, ...]
    size_gib: int


def is_managed(pool: Pool) -> bool:
    """Return whether the record defines the pool, rather than the nodes' configuration."""
    return bool(pool.directory) or pool.ceph is not None


def configured_pools(node: Node) -> dict[str, str]:
    """Return the directories of the pools in a node's own configuration; empty if unknown."""
    inventory = node.inventory
    if inventory is None:
        return {}
    if inventory.manages_pools:
        return inventory.configured_pools
    return dict.fromkeys((*(pool.name for pool in inventory.pools), *inventory.pool_faults), "")


def selects(pool: Pool, node: Node) -> bool:
    """Return whether a node is meant to have a pool."""
    if is_managed(pool):
        return pool.node_labels.items() <= node.labels.items()
    return pool.name in configured_pools(node)


def pools_of(vm: Vm) -> set[str]:
    """Return the pools of a VM's disks, of their unfinished changes, and of pending cleanups."""
    pools = {disk.pool for disk in vm.spec.disks}
    pools.update(vm.status.kept_gib, (file.pool for file in vm.disks.discarded))
    pools.update(file.pool for file in memory_files(vm.disks))
    for leftover in vm.status.leftovers:
        pools.update(file.pool for file in (*leftover.files, *leftover.memory))
    if vm.disks.move is not None:
        pools.update((vm.disks.move.source, vm.disks.move.pool))
    if vm.disks_before is not None:
        pools.update(disk.pool for disk in vm.disks_before.disks)
    return pools


def consumers_of(
    pool: str, vms: Iterable[Vm], volumes: Iterable[Volume], series: Iterable[StandbySeries]
) -> Iterator[Consumer]:
    """Yield everything that a pool holds. A VM's size leaves out its attached volumes."""
    attached: dict[str, tuple[str, ...]] = {}
    for vm in vms:
        if pool in pools_of(vm):
            attached.update((disk.volume, nodes_of(vm)) for disk in vm.spec.disks if disk.volume)
            disks = (disk for disk in vm.spec.disks if disk.pool == pool and not disk.volume)
            size_gib = sum(disk.size_gib for disk in disks) + memory_gib(vm.disks).get(pool, 0)
            yield Consumer(vm, nodes_of(vm), size_gib)
    for volume in volumes:
        if volume.pool == pool:
            nodes = attached.get(volume.id) or ((volume.node,) if volume.node else ())
            yield Consumer(volume, nodes, volume.size_gib)
    for copies in series:
        stored = (*copies.disks, *(disk for copy in copies.copies for disk in copy.disks))
        if any(disk.pool == pool for disk in stored):
            yield Consumer(copies, (copies.node,), gib_by_pool(copies.disks).get(pool, 0))


def deleted_consumers(pool: str, records: Iterable[Deleted]) -> Iterator[Consumer]:
    """Yield the deleted VMs and volumes that have files in a pool; they allocate nothing."""
    return (Consumer(d, (d.node,), 0) for d in records if pool in pools_of_deleted(d))


def arriving_series(vms: Iterable[Vm]) -> dict[str, str]:
    """Return the ids of the VMs that are being copied from other clusters, by their series."""
    return {vm.transit.arrival.series: vm.id for vm in vms if vm.transit and vm.transit.arrival}


def recorded_files(record: Vm | Volume | StandbySeries | Deleted, pool: str) -> tuple[str, ...]:
    """Return the files that a record lists in a pool. Its other files begin with its id."""
    if isinstance(record, Vm):
        files = (*all_files(record.id, record.spec, record.disks), *record.disks.discarded)
        files += memory_files(record.disks)
        files += tuple(file for left in record.status.leftovers for file in left.memory)
        move = record.disks.move
        moving = () if move is None else (*move.names, *move.names.values())
        return (*(file.name for file in files if file.pool == pool), *moving)
    if isinstance(record, Deleted):
        return tuple(file.name for file in kept_files(record).files if file.pool == pool)
    if isinstance(record, Volume):
        salvage = record.salvage
        salvaged = () if salvage is None else salvage.tops + salvage.other_files
        return possible_files(record) + salvaged
    return ()

"""Describes one node for the scheduler: its capacity, and how much of it is allocated. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeVar

from msgspec import Struct
from msgspec.structs import replace

from controlplane.scheduler.request import (
    GroupKey,
    Load,
    SchedulerSettings,
)
from shared.model import Node, NodeState
from shared.parts.attachments import BridgeFacts, UsedSubnet
from shared.parts.inventory import CpuFacts, MigrationFacts, PoolFacts
from shared.parts.node_faults import NodeFault
from shared.parts.ovn import OvnFacts
from shared.parts.pools import DEFAULT_LIMITS, PoolLimits
from shared.parts.spec_parts import DEVICE
from shared.parts.taints import Taint
from shared.text.names import Labels

Countable = TypeVar("Countable", str, int)


class PoolView(Struct, frozen=True, gc=False):
    """A node's storage pool in GiB: ``promised_gib`` is allocated, the full size of VMs' disks.

    For a shared pool that is the node's part; the whole is ``Snapshot.promised_gib``. ``fault``
    says why the pool takes no new disks; it then reports no free space. The space of deleted VMs
    counts as free.

    ``allocatable_gib`` limits the allocation, and ``new_disks_max_gib`` is what the free space
    allows for one request. Both follow from ``limits``; they are stored because each placement
    reads them.
    """

    capacity_gib: float
    reported_free_gib: float
    allocatable_gib: float
    new_disks_max_gib: float
    promised_gib: int = 0
    fault: str = ""
    limits: PoolLimits = DEFAULT_LIMITS


class DeviceView(Struct, frozen=True):
    """A node's devices of one name, in thousandths of one, or huge pages of one size, in MiB.

    ``faults`` say which other devices of the name no guest can have, and why.
    """

    capacity: int
    allocated: int = 0
    faults: tuple[str, ...] = ()

    @property
    def free(self) -> int:
        return self.capacity - self.allocated


class GroupCount(Struct, frozen=True, gc=False):
    """The number of a group's VMs on a node, and how many of them hard-repel the others."""

    members: int = 0
    repelling: int = 0


class NodeView(Struct, frozen=True, kw_only=True):
    """One node. ``known`` is False for a node without a report of its resources.

    ``bridges`` has each one's facts by its name. ``cpus`` are the node's own;
    ``vcpus_limit`` and ``memory_limit_mib`` are available to VMs, after overcommit and reserve.
    """

    id: str
    name: str
    labels: Labels = {}
    state: NodeState = NodeState.SILENT
    faults: tuple[NodeFault, ...] = ()
    cordoned: bool = False
    cordon_reason: str = ""
    taints: tuple[Taint, ...] = ()
    is_failing: bool = False
    known: bool = False
    cpus: int = 0
    vcpus_limit: int = 0
    memory_limit_mib: int = 0
    allocated_vcpus: int = 0
    allocated_memory_mib: int = 0
    networks: frozenset[str] = frozenset()
    bridges: dict[str, BridgeFacts] = {}
    subnets: tuple[UsedSubnet, ...] = ()
    artefacts: frozenset[str] = frozenset()
    tpm: bool = False
    secure_boot: bool = False
    filters_bridges: bool = False
    limits_cpu: bool = False
    limits_nics: bool = False
    copies_directly: bool = False
    # The recovery sites that have acknowledged its boot.
    acknowledged_by: tuple[str, ...] = ()
    pools: dict[str, PoolView] = {}
    groups: dict[GroupKey, GroupCount] = {}
    devices: dict[str, DeviceView] = {}
    hugepages: dict[int, DeviceView] = {}
    shared_pools: frozenset[str] = frozenset()
    unavailable_pools: frozenset[str] = frozenset()
    virtualization: str = ""
    cpu: CpuFacts | None = None
    qemu: str = ""
    migration: MigrationFacts | None = None
    ovn: OvnFacts | None = None
    is_ovn_behind: bool = False

    @property
    def free_vcpus(self) -> int:
        return self.vcpus_limit - self.allocated_vcpus

    @property
    def free_memory_mib(self) -> int:
        return self.memory_limit_mib - self.allocated_memory_mib

    def members(self, group: GroupKey) -> int:
        count = self.groups.get(group)
        return 0 if count is None else count.members


def with_loads(view: NodeView, loads: Iterable[Load]) -> NodeView:
    """Add all ``loads`` up first, so that a node with many VMs is copied once."""
    vcpus = memory_mib = 0
    allocated: dict[str, int] = {}
    groups: dict[GroupKey, GroupCount] = {}
    devices: dict[str, int] = {}
    hugepages: dict[int, int] = {}
    for load in loads:
        vcpus += load.vcpus
        memory_mib += load.memory_mib
        for pool, size_gib in load.disks_gib.items():
            allocated[pool] = allocated.get(pool, 0) + size_gib
        for group, repels in load.groups.items():
            groups[group] = _count(groups.get(group, GroupCount()), repels, sign=1)
        for name, amount in load.devices.items():
            devices[name] = devices.get(name, 0) + amount
        for size_mib, amount in load.hugepages.items():
            hugepages[size_mib] = hugepages.get(size_mib, 0) + amount
    return replace(
        view,
        allocated_vcpus=vcpus,
        allocated_memory_mib=memory_mib,
        pools=_with_pool_allocations(view.pools, allocated, sign=1),
        groups=groups,
        devices=_with_device_allocations(view.devices, devices, sign=1),
        hugepages=_with_device_allocations(view.hugepages, hugepages, sign=1),
    )


def empty_view(node: Node, settings: SchedulerSettings) -> NodeView:
    view = NodeView(
        id=node.id,
        name=node.name,
        labels=node.labels,
        state=node.state,
        faults=node.faults,
        cordoned=node.cordoned,
        cordon_reason=node.cordon_reason,
        taints=node.taints,
        is_failing=bool(node.failing_parts),
        acknowledged_by=tuple(
            cell for cell, boot in node.acknowledged.items() if boot.endswith(f"/{node.boot_id}")
        ),
    )
    inventory = node.inventory
    if inventory is None:
        return view
    settings = settings.on(node.labels)
    usable_mib = max(0, inventory.memory_mib - settings.memory_reserve_mib)
    return replace(
        view,
        known=True,
        cpus=inventory.cpus,
        vcpus_limit=int(inventory.cpus * settings.cpu_overcommit),
        memory_limit_mib=int(usable_mib * settings.memory_overcommit),
        networks=frozenset(inventory.networks),
        bridges={bridge.name: bridge for bridge in inventory.bridges},
        subnets=tuple(subnet for subnet in inventory.subnets if subnet.active),
        artefacts=frozenset(inventory.artefacts),
        tpm=inventory.tpm,
        secure_boot=inventory.secure_boot,
        filters_bridges=inventory.filters_bridges,
        limits_cpu=inventory.limits_cpu,
        limits_nics=inventory.limits_nics,
        copies_directly=inventory.copies_directly,
        pools={
            pool.name: _pool_view(
                pool, node, inventory.pool_faults, settings.pool_limits(pool.name)
            )
            for pool in inventory.pools
        },
        shared_pools=frozenset(pool.name for pool in inventory.pools if pool.shared),
        unavailable_pools=frozenset(pool.name for pool in inventory.pools if pool.unavailable),
        devices={
            device.name: DeviceView(device.count * DEVICE, faults=device.faults)
            for device in inventory.devices
        },
        hugepages={
            each.size_mib: DeviceView(each.total * each.size_mib) for each in inventory.hugepages
        },
        virtualization=inventory.virtualization,
        cpu=inventory.cpu,
        qemu=inventory.versions.qemu,
        migration=inventory.migration,
        ovn=inventory.ovn,
        is_ovn_behind=node.ovn_behind_since is not None,
    )


def _pool_view(pool: PoolFacts, node: Node, faults: dict[str, str], limits: PoolLimits) -> PoolView:
    allocatable_gib = pool.capacity_gib * limits.overcommit
    free_gib = pool.free_gib if pool.name in faults else pool.usable_gib
    writable_gib = max(0.0, free_gib - limits.keep_free_gib(pool.capacity_gib))
    return PoolView(
        capacity_gib=pool.capacity_gib,
        reported_free_gib=free_gib,
        allocatable_gib=allocatable_gib,
        # In an overcommitted pool, a disk may be larger than the free space.
        new_disks_max_gib=allocatable_gib
        if writable_gib and limits.is_overcommitted
        else writable_gib,
        promised_gib=node.standby_gib.get(pool.name, 0),
        fault=faults.get(pool.name, ""),
        limits=limits,
    )


def with_load(view: NodeView, load: Load, sign: int) -> NodeView:
    groups = view.groups
    if load.groups:
        groups = dict(groups)
        for group, repels in load.groups.items():
            count = _count(groups.pop(group, _NO_VMS), repels, sign)
            if count.members > 0:
                groups[group] = count
    if load.devices or load.hugepages:
        view = replace(
            view,
            devices=_with_device_allocations(view.devices, load.devices, sign),
            hugepages=_with_device_allocations(view.hugepages, load.hugepages, sign),
        )
    return replace(
        view,
        allocated_vcpus=view.allocated_vcpus + sign * load.vcpus,
        allocated_memory_mib=view.allocated_memory_mib + sign * load.memory_mib,
        pools=_with_pool_allocations(view.pools, load.disks_gib, sign),
        groups=groups,
    )


def _with_pool_allocations(
    pools: dict[str, PoolView], sizes_gib: dict[str, int], sign: int
) -> dict[str, PoolView]:
    if not sizes_gib:
        return pools
    changed = dict(pools)
    for name, size_gib in sizes_gib.items():
        pool = changed.get(name)
        if pool is not None:  # the node no longer reports the pool
            changed[name] = replace(pool, promised_gib=pool.promised_gib + sign * size_gib)
    return changed


def _with_device_allocations(
    devices: dict[Countable, DeviceView], amounts: dict[Countable, int], sign: int
) -> dict[Countable, DeviceView]:
    if not amounts:
        return devices
    changed = dict(devices)
    for name, amount in amounts.items():
        device = changed.get(name)
        if device is not None:  # the node no longer reports them
            changed[name] = replace(device, allocated=device.allocated + sign * amount)
    return changed


def _count(count: GroupCount, repels: bool, sign: int) -> GroupCount:
    return GroupCount(count.members + sign, count.repelling + sign * repels)


_NO_VMS = GroupCount()

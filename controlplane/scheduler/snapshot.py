"""Holds the scheduler's view of the cluster: immutable, with cheap copies for single changes.

A change copies the node it touches and the table of nodes, never the records. Nothing here decides.
Only a copy's one owner changes it in place. Pure: no I/O, no clock, no logging.

These rules define what counts as taken on a node:

- A VM takes CPU, memory and devices of the node it is bound to while it keeps its place there, even
  if it does not run yet (it may start at any moment), and in any case until its attempt has ended
  (it may still run). An open attempt also counts on the attempt's own node, if that is another.
- A VM in huge pages takes these, and only its overhead of the ordinary memory. A node's ordinary
  memory is what its huge pages leave.
- A stopped VM takes only the space of its disks. Its memory may be given away, so starting it again
  is a new placement. Until it fits, it still takes nothing; otherwise waiting VMs would block each
  other.
- Disks count in full, with their maximum size, on the node that the VM is bound to.
- Standbys count with the full size of their disks, and take nothing else.
- A pool that several nodes report as shared is one store: the space promised in it is the sum over
  all of them, with each VM's disks once, on whichever of the VM's nodes they are.
- A migrating VM takes all of this on both of its nodes, from the moment the second one has a
  generation until the first one has cleaned up; where only files are left, only their space.
- A VM that is unproven since a restore takes all of this on every node that may have it.
- A waiting VM for which a rebalancing makes room takes that room already
  (``reserved_capacity.py``).
- A VM belongs to its groups on a node exactly where it takes CPU and memory.
- A running domain that NovaCron does not manage, watched or not, takes what its node reports.
  Resources that the machine has beyond those for VMs are used for these domains first.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TypeVar

from msgspec import Struct
from msgspec.structs import replace

from controlplane.scheduler.busy_nodes import BusyNodes
from controlplane.scheduler.request import (
    GroupKey,
    Load,
    PlacementRequest,
    ReservedCapacity,
    SchedulerSettings,
    disks_by_pool,
    hugepages_by_size,
    is_uefi,
    load_of_request,
    memberships_of,
    memory_needed_mib,
)
from controlplane.scheduler.vm_mix import VmMix
from shared.derived.vm_properties import (
    devices_by_name,
    fallback_size,
    is_watched,
    keeps_reservation,
)
from shared.model import AttemptState, Cluster, Node, NodeState, Vm
from shared.parts.attachments import UsedSubnet
from shared.parts.cpu_models import CpuSettings
from shared.parts.inventory import CpuFacts, MigrationFacts, PoolFacts
from shared.parts.node_faults import NodeFault
from shared.parts.ovn import OvnFacts
from shared.parts.placement_policies import PlacementPolicy
from shared.parts.spec_parts import DEVICE
from shared.parts.taints import Taint
from shared.records.identity import Share
from shared.text.names import Labels

Key = TypeVar("Key", str, GroupKey)
Countable = TypeVar("Countable", str, int)


class PoolView(Struct, frozen=True):
    """A node's storage pool in GiB: ``promised_gib`` is the maximum size of its VMs' disks.

    For a shared pool that is the node's part; the whole is ``Snapshot.promised_gib``. ``fault``
    says why the pool takes no new disks; it then reports no free space.
    """

    capacity_gib: float
    reported_free_gib: float
    promised_gib: int = 0
    fault: str = ""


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


class GroupCount(Struct, frozen=True):
    """The number of a group's VMs on a node, and how many of them hard-repel the others."""

    members: int = 0
    repelling: int = 0


class NodeView(Struct, frozen=True, kw_only=True):
    """One node. ``known`` is False for a node without a report of its resources.

    ``bridges`` says for each whether it supports VLANs. ``cpus`` are the node's own;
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
    known: bool = False
    cpus: int = 0
    vcpus_limit: int = 0
    memory_limit_mib: int = 0
    allocated_vcpus: int = 0
    allocated_memory_mib: int = 0
    networks: frozenset[str] = frozenset()
    bridges: dict[str, bool] = {}
    subnets: tuple[UsedSubnet, ...] = ()
    artefacts: frozenset[str] = frozenset()
    pools: dict[str, PoolView] = {}
    groups: dict[GroupKey, GroupCount] = {}
    devices: dict[str, DeviceView] = {}
    hugepages: dict[int, DeviceView] = {}
    shared_pools: frozenset[str] = frozenset()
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


class Snapshot(Struct, frozen=True):
    """All nodes by id, and the sums over all of them.

    ``group_members``: the number of running VMs of each group. ``shared_gib``: the space promised
    in each shared pool, by its name; kept as a sum, so that no candidate has to add up all nodes.
    ``shares`` are those of nodes and pools, by their ids, and ``policies`` those of tenants.
    ``mix`` has the usual sizes of VMs, and ``busy`` how busy nodes are, if that is known.
    The figures of the nodes include the room that is ``held``.
    """

    settings: SchedulerSettings
    nodes: dict[str, NodeView]
    group_members: dict[GroupKey, int]
    shared_gib: dict[str, int]
    cpu: CpuSettings = CpuSettings()
    shares: dict[str, Share] = {}
    policies: dict[str, PlacementPolicy] = {}
    mix: VmMix | None = None
    busy: BusyNodes | None = None
    held: ReservedCapacity | None = None

    def with_shares(self, shares: dict[str, Share]) -> Snapshot:
        """Return the snapshot with other shares of nodes and pools."""
        return self if shares == self.shares else replace(self, shares=shares)

    def with_policies(self, policies: dict[str, PlacementPolicy]) -> Snapshot:
        """Return the snapshot with other policies of tenants."""
        return self if policies == self.policies else replace(self, policies=policies)

    def with_held(self, held: ReservedCapacity | None) -> Snapshot:
        """Return the snapshot with other room held, or none."""
        if held == self.held:
            return self
        changed = replace(self.copy(), held=held)
        changed.add(self.held_loads(), sign=-1)
        changed.add(changed.held_loads())
        return changed

    def held_loads(self) -> dict[str, Load]:
        """Return the room that is held, by node."""
        held = self.held
        return {held.node: held.load} if held is not None and held.node in self.nodes else {}

    def held_for(self, vm_id: str) -> ReservedCapacity | None:
        return self.held if self.held is not None and self.held.vm.id == vm_id else None

    def of_cluster(self, cluster: Cluster | None) -> Snapshot:
        """Return the snapshot with the settings of the cluster's record."""
        if cluster is None or cluster.cpu == self.cpu:
            return self
        return replace(self, cpu=cluster.cpu)

    def promised_gib(self, node: NodeView, pool: str) -> int:
        """Return the space promised in a node's pool: by all nodes that share it, if it is shared.

        Raises KeyError when the node has no such pool.
        """
        if pool in node.shared_pools:
            return self.shared_gib.get(pool, 0)
        return node.pools[pool].promised_gib

    def free_gib(self, node: NodeView, pool: str) -> float:
        """Return the space that may still be promised in a node's pool. Raises KeyError.

        Disks are thin: the reported free space ignores their future growth, and the promised space
        ignores foreign files. The smaller of the two counts.
        """
        facts = node.pools[pool]
        return min(facts.reported_free_gib, facts.capacity_gib - self.promised_gib(node, pool))

    def with_placement(self, request: PlacementRequest, node_id: str) -> Snapshot:
        """Return the cluster with ``request`` placed on a node; raises KeyError."""
        changed = self.copy()
        changed.add({node_id: load_of_request(request)})
        return changed

    def without(self, vm: Vm) -> Snapshot:
        """Return the cluster without the load of ``vm``, to plan a new place for it.

        A request of a VM that is in the snapshot must be planned on this, or the VM counts twice.
        """
        changed = self.with_held(None) if self.held_for(vm.id) else self.copy()
        changed.remove(vm)
        return changed

    def with_node(self, node: Node, vms: Iterable[Vm]) -> Snapshot:
        """Return the cluster with one node read again, as ``put_node`` does."""
        changed = self.copy()
        changed.put_node(node, vms)
        return changed

    def without_node(self, node_id: str) -> Snapshot:
        """Return the cluster without a removed node and its load."""
        changed = self.copy()
        changed.remove_node(node_id)
        return changed

    def copy(self) -> Snapshot:
        """Return a copy for an owner who changes it with the methods below.

        Nobody else may have it: a snapshot that others read never changes.
        """
        return replace(
            self,
            nodes=dict(self.nodes),
            group_members=dict(self.group_members),
            shared_gib=dict(self.shared_gib),
        )

    def put_node(self, node: Node, vms: Iterable[Vm]) -> None:
        """Read one node again; ``vms`` are all those that may count there.

        A kept snapshot follows the records in this way, once per changed node. If the node has
        started or stopped sharing a pool, the other nodes of its VMs must be read again as well.
        """
        empty, vms = _empty_view(node, self.settings), tuple(vms)
        before = self.nodes.get(node.id)
        self.nodes[node.id] = empty
        counted = (_counted_once(loads_of(vm), self.nodes) for vm in vms)
        taken = [loads[node.id] for loads in (*counted, self.held_loads()) if node.id in loads]
        view = self.nodes[node.id] = _with_loads(empty, [foreign_load(node, vms), *taken])
        if before is not None:
            self._add_sums(before, sign=-1)
        self._add_sums(view, sign=1)

    def remove_node(self, node_id: str) -> None:
        before = self.nodes.pop(node_id, None)
        if before is not None:
            self._add_sums(before, sign=-1)

    def add(self, loads: Mapping[str, Load], sign: int = 1) -> None:
        """Add loads to nodes; raises KeyError for one that is not there."""
        for node_id, load in loads.items():
            view = self.nodes[node_id] = _with_load(self.nodes[node_id], load, sign)
            _add_shared_load(self.shared_gib, view, load, sign)
            for group in load.groups:
                _add(self.group_members, group, sign)

    def remove(self, vm: Vm) -> dict[str, Load]:
        """Take away the load of ``vm``; return it by node."""
        loads = self.loads_here(vm)
        self.add(loads, sign=-1)
        return loads

    def loads_here(self, vm: Vm) -> dict[str, Load]:
        """Return the load of ``vm`` by node. A removed node has gone with all its load."""
        if not (loads := loads_of(vm)):
            return loads
        loads = _counted_once(loads, self.nodes)
        return {node_id: load for node_id, load in loads.items() if node_id in self.nodes}

    def alone(self, *node_ids: str) -> Snapshot:
        """Return a copy for an owner, as if the cluster had only these nodes; raises KeyError."""
        nodes = {node_id: self.nodes[node_id] for node_id in node_ids}
        alone = replace(self, nodes=nodes, group_members={}, shared_gib={})
        for view in nodes.values():
            alone._add_sums(view, sign=1)
        return alone

    def shared_gib_after(self, changes: Iterable[tuple[Vm | None, Vm | None]]) -> dict[str, int]:
        """Return the space promised in shared pools after each (before, after) of ``changes``.

        The cost depends on the number of changes, not on the size of the cluster.
        """
        sums = dict(self.shared_gib)
        for change in changes:
            for vm, sign in zip(change, (-1, 1), strict=True):
                if vm is None:
                    continue
                for node_id, load in _counted_once(loads_of(vm), self.nodes).items():
                    if node_id in self.nodes:
                        _add_shared_load(sums, self.nodes[node_id], load, sign)
        return sums

    def _add_sums(self, view: NodeView, sign: int) -> None:
        for group, count in view.groups.items():
            _add(self.group_members, group, sign * count.members)
        for name in view.shared_pools:
            _add(self.shared_gib, name, sign * view.pools[name].promised_gib)


def build_snapshot(
    nodes: Iterable[Node], vms: Iterable[Vm], settings: SchedulerSettings
) -> Snapshot:
    """Build the snapshot of a cluster; a VM bound to a node that is not given counts nowhere."""
    nodes, vms = tuple(nodes), tuple(vms)
    views = {node.id: _empty_view(node, settings) for node in nodes}
    beside_others: dict[str | None, list[Vm]] = {node.id: [] for node in nodes if _has_others(node)}
    for vm in vms:
        if vm.status.node in beside_others:
            beside_others[vm.status.node].append(vm)
    loads = {node.id: [foreign_load(node, beside_others.get(node.id, ()))] for node in nodes}
    for vm in vms:
        for node_id, load in _counted_once(loads_of(vm), views).items():
            if node_id in views:
                loads[node_id].append(load)
    snapshot = Snapshot(settings, views, {}, {})
    for node_id, empty in views.items():
        view = views[node_id] = _with_loads(empty, loads[node_id])
        snapshot._add_sums(view, sign=1)
    return snapshot


def loads_of(vm: Vm) -> dict[str, Load]:
    """Return the load of ``vm`` by node id, by the rules at the top of this module."""
    status = vm.status
    attempt = status.attempt
    maybe_running = attempt is not None and attempt.state is not AttemptState.ENDED
    loads: dict[str, Load] = {}
    if status.node is not None:
        loads[status.node] = Load(disks_gib=_with_moving_disk(vm))
        if maybe_running or (keeps_reservation(vm) and not vm.deleting):
            loads[status.node] = _running_load(vm, loads[status.node].disks_gib)
    if attempt is not None and maybe_running and attempt.node not in loads:
        loads[attempt.node] = _running_load(vm, {})
    claim = status.migration
    if claim is not None and claim.destination is not None and claim.generation:
        for node_id in (claim.source, claim.destination):
            loads.setdefault(node_id, _running_load(vm, disks_by_pool(vm, claim.copied)))
    for node_id in () if status.unproven is None else status.unproven.nodes:
        loads[node_id] = _running_load(vm, disks_by_pool(vm))
    for leftover in status.leftovers:
        disks_gib = disks_by_pool(vm, leftover.disks)
        load = Load(disks_gib=disks_gib) if leftover.empty else _running_load(vm, disks_gib)
        loads.setdefault(leftover.node, load)
    return loads


def _with_moving_disk(vm: Vm) -> dict[str, int]:
    """Return the GiB of a VM's disks by pool; one that moves has its room in both."""
    sizes, move = disks_by_pool(vm), vm.disks.move
    if move is not None:
        other = move.source if move.switching else move.pool
        sizes[other] = sizes.get(other, 0) + sum(disks_by_pool(vm, (move.disk,)).values())
    return sizes


def foreign_load(node: Node, vms: Iterable[Vm]) -> Load:
    """Return the load of domains that NovaCron does not manage; ``vms`` are the node's VMs.

    A domain adopted since its node's last report counts as its VM.
    """
    found = node.inventory
    if found is None or not found.foreign_loads:
        return Load()
    ours = {vm.domain_name for vm in vms if vm.status.node == node.id and not is_watched(vm)}
    loads = [load for load in found.foreign_loads if load.name not in ours]
    memory_mib = sum(memory_needed_mib(load.memory_mib, load.vcpus) for load in loads)
    return Load(
        vcpus=max(0, sum(load.vcpus for load in loads) - found.spare_cpus),
        memory_mib=max(0, memory_mib - found.spare_memory_mib),
    )


def _has_others(node: Node) -> bool:
    return node.inventory is not None and bool(node.inventory.foreign_loads)


def _running_load(vm: Vm, disks_gib: dict[str, int]) -> Load:
    spec = vm.spec
    uefi, pages_mib = is_uefi(spec), spec.hugepages_mib
    vcpus, guest_mib = spec.vcpus, spec.memory_mib
    needed_mib = memory_needed_mib(guest_mib, vcpus, uefi=uefi, hugepages_mib=pages_mib)
    if vm.status.earlier_sizes and (old := fallback_size(vm)) is not None:
        old_mib = memory_needed_mib(old.memory_mib, old.vcpus, uefi=uefi, hugepages_mib=pages_mib)
        vcpus, guest_mib = max(vcpus, old.vcpus), max(guest_mib, old.memory_mib)
        needed_mib = max(needed_mib, old_mib)
    return Load(
        vcpus=vcpus,
        memory_mib=needed_mib,
        disks_gib=disks_gib,
        groups=memberships_of(vm),
        devices=devices_by_name(spec),
        hugepages=hugepages_by_size(guest_mib, pages_mib),
    )


def _counted_once(loads: dict[str, Load], nodes: Mapping[str, NodeView]) -> dict[str, Load]:
    """Return one VM's loads, with its disks in a shared pool counted on only one node.

    A disk is copied only between pools that are not shared; but an agent's setting may change
    during a migration or before a cleanup, and then both nodes have the same files.
    """
    if len(loads) == 1:
        return loads
    counted_gib: dict[str, int] = {}
    counted: dict[str, Load] = {}
    for node_id, load in loads.items():
        disks_gib = dict(load.disks_gib)
        shared = nodes[node_id].shared_pools if node_id in nodes else frozenset()
        for pool in shared & disks_gib.keys():
            before_gib = counted_gib.get(pool, 0)
            counted_gib[pool] = max(before_gib, disks_gib[pool])
            disks_gib[pool] = counted_gib[pool] - before_gib
        counted[node_id] = replace(load, disks_gib=disks_gib)
    return counted


def _with_loads(view: NodeView, loads: Iterable[Load]) -> NodeView:
    """Add all ``loads`` up first, so that a node with many VMs is copied once."""
    vcpus = memory_mib = 0
    promised: dict[str, int] = {}
    groups: dict[GroupKey, GroupCount] = {}
    devices: dict[str, int] = {}
    hugepages: dict[int, int] = {}
    for load in loads:
        vcpus += load.vcpus
        memory_mib += load.memory_mib
        for pool, size_gib in load.disks_gib.items():
            promised[pool] = promised.get(pool, 0) + size_gib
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
        pools=_with_promises(view.pools, promised, sign=1),
        groups=groups,
        devices=_with_taken(view.devices, devices, sign=1),
        hugepages=_with_taken(view.hugepages, hugepages, sign=1),
    )


def _empty_view(node: Node, settings: SchedulerSettings) -> NodeView:
    view = NodeView(
        id=node.id,
        name=node.name,
        labels=node.labels,
        state=node.state,
        faults=node.faults,
        cordoned=node.cordoned,
        cordon_reason=node.cordon_reason,
        taints=node.taints,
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
        bridges={bridge.name: bridge.vlans for bridge in inventory.bridges},
        subnets=tuple(each for each in inventory.subnets if each.active),
        artefacts=frozenset(inventory.artefacts),
        pools={
            pool.name: _pool_view(pool, node, inventory.pool_faults) for pool in inventory.pools
        },
        shared_pools=frozenset(pool.name for pool in inventory.pools if pool.shared),
        devices={
            each.name: DeviceView(each.count * DEVICE, faults=each.faults)
            for each in inventory.devices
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


def _pool_view(pool: PoolFacts, node: Node, faults: dict[str, str]) -> PoolView:
    promised_gib = node.standby_gib.get(pool.name, 0)
    return PoolView(pool.capacity_gib, pool.free_gib, promised_gib, faults.get(pool.name, ""))


def _with_load(view: NodeView, load: Load, sign: int) -> NodeView:
    groups = view.groups
    if load.groups:
        groups = dict(groups)
        for group, repels in load.groups.items():
            count = _count(groups.pop(group, GroupCount()), repels, sign)
            if count.members > 0:
                groups[group] = count
    return replace(
        view,
        allocated_vcpus=view.allocated_vcpus + sign * load.vcpus,
        allocated_memory_mib=view.allocated_memory_mib + sign * load.memory_mib,
        pools=_with_promises(view.pools, load.disks_gib, sign),
        groups=groups,
        devices=_with_taken(view.devices, load.devices, sign),
        hugepages=_with_taken(view.hugepages, load.hugepages, sign),
    )


def _with_promises(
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


def _with_taken(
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


def _add_shared_load(sums_gib: dict[str, int], view: NodeView, load: Load, sign: int) -> None:
    for name, size_gib in load.disks_gib.items():
        if name in view.shared_pools:
            _add(sums_gib, name, sign * size_gib)


def _add(sums: dict[Key, int], key: Key, amount: int) -> None:
    """Store no sums of zero, so that equal clusters have equal snapshots."""
    total = sums.pop(key, 0) + amount
    if total:
        sums[key] = total

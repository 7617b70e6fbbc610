"""Holds the scheduler's view of the cluster: immutable, with cheap copies for single changes.

A change copies the affected node and the table of nodes, never the records. Only the sole owner of
a copy modifies it in place. Pure: no I/O, no clock, no logging.

``vm_loads.py`` defines what each VM allocates. The snapshot adds these rules:

- A node's ordinary memory is what its huge pages leave.
- Standby copies count with the full size of their disks, and allocate nothing else.
- A pool that several nodes report as shared is one store. Its allocation is the sum over those
  nodes, and each VM's disks count once.
- Capacity that a rebalancing frees for a pending VM already counts as allocated to that VM
  (``reserved_capacity.py``).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TypeVar

from msgspec import Struct
from msgspec.structs import replace

from controlplane.scheduler.busy_nodes import BusyNodes
from controlplane.scheduler.node_view import NodeView, empty_view, with_load, with_loads
from controlplane.scheduler.request import (
    GroupKey,
    Load,
    PlacementRequest,
    ReservedCapacity,
    SchedulerSettings,
    load_of_request,
)
from controlplane.scheduler.vm_loads import foreign_load, helper_load, loads_of
from controlplane.scheduler.vm_mix import VmMix
from shared.model import Node, Vm
from shared.parts.cpu_models import CpuSettings
from shared.parts.placement_policies import PlacementPolicy
from shared.records.cluster import Cluster
from shared.records.identity import Share

Key = TypeVar("Key", str, GroupKey)


class Snapshot(Struct, frozen=True):
    """All nodes by id, and the sums over all of them.

    ``group_members``: the number of running VMs of each group. ``shared_gib``: the space allocated
    in each shared pool, by its name; stored as a sum, so that no candidate has to add up all nodes.
    ``shares`` are those of nodes and pools, by their ids, and ``policies`` those of tenants.
    ``mix`` has the usual sizes of VMs, and ``busy`` how busy nodes are, if that is known. The
    figures of the nodes include the capacity reserved in ``held``.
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
        """Return the snapshot with another capacity reservation, or none."""
        if held == self.held:
            return self
        changed = replace(self.copy(), held=held)
        changed.add(self.held_loads(), sign=-1)
        changed.add(changed.held_loads())
        return changed

    def held_loads(self) -> dict[str, Load]:
        """Return the reserved capacity, by node."""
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
        """Return the space allocated in a node's pool; for a shared pool, by all of its nodes.

        Raises KeyError when the node has no such pool.
        """
        if pool in node.shared_pools:
            return self.shared_gib.get(pool, 0)
        return node.pools[pool].promised_gib

    def free_gib(self, node: NodeView, pool: str) -> float:
        """Return the space that may still be allocated in a node's pool. Raises KeyError.

        Disks are thin-provisioned: the reported free space ignores their future growth, and the
        allocated space ignores foreign files. Both limit the result; see ``PoolView``.
        """
        facts = node.pools[pool]
        return min(facts.new_disks_max_gib, facts.allocatable_gib - self.promised_gib(node, pool))

    def shortage(self, node: NodeView, pool: str) -> str:
        """Return which limit bounds ``free_gib``, as a clause for a message. Raises KeyError."""
        facts, free_gib = node.pools[pool], self.free_gib(node, pool)
        keep_gib = facts.limits.keep_free_gib(facts.capacity_gib)
        if keep_gib and free_gib == facts.new_disks_max_gib < facts.allocatable_gib:
            unused_gib = facts.reported_free_gib
            return f"only {unused_gib:.1f} GiB are free, and {keep_gib:.1f} must stay free"
        ratio = (
            f" (overcommit {facts.limits.overcommit:g})" if facts.limits.is_overcommitted else ""
        )
        return (
            f"only {max(free_gib, 0):.1f} of {facts.allocatable_gib:.1f} GiB are unallocated{ratio}"
        )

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

        A cached snapshot follows the records in this way, once per changed node. If the node has
        started or stopped sharing a pool, the other nodes of its VMs must be read again as well.
        """
        empty, vms = empty_view(node, self.settings), tuple(vms)
        before = self.nodes.get(node.id)
        self.nodes[node.id] = empty
        counted = (_counted_once(loads_of(vm), self.nodes) for vm in vms)
        node_loads = [loads[node.id] for loads in (*counted, self.held_loads()) if node.id in loads]
        node_loads += foreign_load(node, vms), helper_load(node)
        view = self.nodes[node.id] = with_loads(empty, node_loads)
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
            view = self.nodes[node_id] = with_load(self.nodes[node_id], load, sign)
            if view.shared_pools:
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
        """Return the space allocated in shared pools after each (before, after) of ``changes``.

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
    views = {node.id: empty_view(node, settings) for node in nodes}
    beside_others: dict[str | None, list[Vm]] = {
        node.id: [] for node in nodes if _has_foreign_domains(node)
    }
    for vm in vms:
        if vm.status.node in beside_others:
            beside_others[vm.status.node].append(vm)
    loads = {
        node.id: [foreign_load(node, beside_others.get(node.id, ())), helper_load(node)]
        for node in nodes
    }
    for vm in vms:
        for node_id, load in _counted_once(loads_of(vm), views).items():
            if node_id in views:
                loads[node_id].append(load)
    snapshot = Snapshot(settings, views, {}, {})
    for node_id, empty in views.items():
        view = views[node_id] = with_loads(empty, loads[node_id])
        snapshot._add_sums(view, sign=1)
    return snapshot


def _has_foreign_domains(node: Node) -> bool:
    return node.inventory is not None and bool(node.inventory.foreign_loads)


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


def _add_shared_load(sums_gib: dict[str, int], view: NodeView, load: Load, sign: int) -> None:
    for name, size_gib in load.disks_gib.items():
        if name in view.shared_pools:
            _add(sums_gib, name, sign * size_gib)


def _add(sums: dict[Key, int], key: Key, amount: int) -> None:
    """Store no sums of zero, so that equal clusters have equal snapshots."""
    total = sums.pop(key, 0) + amount
    if total:
        sums[key] = total

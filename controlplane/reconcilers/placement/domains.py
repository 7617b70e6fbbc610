"""Lets the transaction that binds a VM see VMs on other nodes of the same rack or zone.

That transaction checks one node, whose own VMs decide everything else. How evenly a group is spread
(``max_skew``) and beside which VMs one runs is decided by the plan alone.
"""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.commands.transaction import Transaction
from controlplane.scheduler.request import PlacementRequest, memberships
from controlplane.scheduler.snapshot import Snapshot
from controlplane.scheduler.vm_loads import loads_of
from shared.model import Node, Vm


def depends_on_domains(cluster: Snapshot, request: PlacementRequest) -> bool:
    """Whether a VM on another node can keep the request's VM away."""
    if any(rule.label is not None for rule in request.anti_affinity):
        return True
    groups = memberships(request.tenant, request.affinity, request.anti_affinity)
    return bool(groups) and any(len(key) > 2 and key[:2] in groups for key in cluster.group_members)


def with_domains(
    alone: Snapshot, cluster: Snapshot, transaction: Transaction, vm: Vm, request: PlacementRequest
) -> tuple[Snapshot, PlacementRequest]:
    """Add to a single node all others with VMs of the request's groups, after the transaction.

    Nodes that are off are left out: their VMs start elsewhere, and must not wait for each other.
    """
    groups = memberships(request.tenant, request.affinity, request.anti_affinity)
    cluster = cluster.copy()
    for before, after in transaction.changes_of(Vm):
        if before is not None:
            cluster.remove(before)
        if after is not None:
            loads = loads_of(after)
            cluster.add({node: load for node, load in loads.items() if node in cluster.nodes})
    cluster.remove(vm)
    near = {
        node_id: view
        for node_id, view in cluster.nodes.items()
        if not view.groups.keys().isdisjoint(groups) and not _is_off(transaction, node_id)
    }
    snapshot = replace(alone, nodes={**near, **alone.nodes}, group_members=cluster.group_members)
    rules = tuple(
        rule if rule.max_skew is None else replace(rule, hard=False)
        for rule in request.anti_affinity
    )
    beside = tuple(replace(rule, hard=False) for rule in request.affinity)
    return snapshot, replace(request, anti_affinity=rules, affinity=beside)


def _is_off(transaction: Transaction, node_id: str) -> bool:
    node = transaction.find(Node, node_id)
    return node is None or node.is_off

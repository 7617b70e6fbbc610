"""Adds up the size, usage and allocation of a storage pool over its nodes. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import Struct

from controlplane.scheduler.snapshot import Snapshot
from shared.model import NodeState


class PoolUsage(Struct, frozen=True, kw_only=True):
    """``allocated_gib`` is the sum of the disks' sizes, and ``allocatable_gib`` its limit.

    ``available_gib`` is the size of the largest new disk that fits on any of the nodes.
    """

    size_gib: float
    used_gib: float
    allocated_gib: int
    allocatable_gib: float
    available_gib: float


def pool_usage(snapshot: Snapshot, name: str, node_ids: Iterable[str] | None = None) -> PoolUsage:
    """Return the figures of a pool on some nodes, or on all. Shared storage counts once.

    A node that cannot use the pool adds only its allocation, since its free space is unknown.
    """
    found = map(snapshot.nodes.get, snapshot.nodes if node_ids is None else node_ids)
    nodes = [node for node in found if node is not None and name in node.pools]
    sharing = [node for node in nodes if name in node.shared_pools]
    sharing.sort(
        key=lambda node: (
            bool(node.pools[name].fault),
            node.state is not NodeState.READY,
            node.pools[name].reported_free_gib,
        )
    )
    counted = [*sharing[:1], *(node for node in nodes if name not in node.shared_pools)]
    pools = [node.pools[name] for node in counted if not node.pools[name].fault]
    return PoolUsage(
        size_gib=sum(pool.capacity_gib for pool in pools),
        used_gib=sum(pool.capacity_gib - pool.reported_free_gib for pool in pools),
        allocated_gib=sum(snapshot.promised_gib(node, name) for node in counted),
        allocatable_gib=sum(pool.allocatable_gib for pool in pools),
        available_gib=max([0.0, *(snapshot.free_gib(node, name) for node in counted)]),
    )

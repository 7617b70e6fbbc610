"""Chooses the node for a volume that gets data before any VM uses it."""

from __future__ import annotations

from controlplane.scheduler.snapshot import Snapshot
from shared.model import NodeState


def volume_home(snapshot: Snapshot, pool: str, size_gib: int) -> str | None:
    """Return the node with the most free space in a pool; None if none has enough."""
    free = [
        (min(free_gib, node.pools[pool].reported_free_gib), node.id)
        for node in snapshot.nodes.values()
        if node.state is NodeState.READY
        and not (node.cordoned or node.faults)
        and pool in node.pools
        and (free_gib := snapshot.free_gib(node, pool)) >= size_gib
    ]
    return max(free)[1] if free else None

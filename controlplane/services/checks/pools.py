"""Finds pools that no node has. A pool's faults on a node are findings of that node."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from controlplane.services.issue import NAME, Issue
from controlplane.services.pools.views import pool_warnings
from controlplane.services.schemas.finding_views import FindingCode
from controlplane.state import ClusterState
from shared.derived.pools import selects
from shared.model import Node
from shared.records.pools import Pool


def check_pools(state: ClusterState, nodes: Sequence[Node]) -> Iterator[Issue]:
    for pool in (stored.record for stored in state.all_of(Pool)):
        if pool.node_labels and not any(selects(pool, node) for node in nodes):
            yield Issue(
                code=FindingCode.POOL_WITHOUT_NODES,
                kind="pool",
                id=pool.id,
                name=pool.name,
                detail=next(pool_warnings(pool, nodes)),
                remedy=f"label a node, or run novacron pool set {NAME} --node-label KEY=VALUE",
            )

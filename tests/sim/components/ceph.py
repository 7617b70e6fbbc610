"""A Ceph pool for the simulation, created as an administrator would."""

from __future__ import annotations

from controlplane.services.pools.changes import create_pool
from controlplane.services.schemas.pools import NewCephSource, NewPool
from tests.sim.cluster import ADMIN, SimCluster
from tests.worlds.api.pools import KEY

CEPH_POOL = "rbd"


async def add_ceph_pool(cluster: SimCluster, **node_labels: str) -> None:
    """Return once the pool's nodes have reported it."""
    context, source = cluster.context(), NewCephSource(monitors=("192.0.2.1",), pool="vms")
    new = NewPool(name=CEPH_POOL, ceph=source, key=KEY, node_labels=node_labels)
    await create_pool(context, ADMIN, new)
    state = context.state
    while any(
        node_labels.items() <= stored.record.labels.items()
        and CEPH_POOL not in stored.record.shared_pools
        for stored in state.nodes.values()
    ):
        await state.changes.next()

"""Shares the fixtures of ``tests/integration/test_two_replicas.py``."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from controlplane.services.schemas.cluster_views import ClusterView
from tests.integration.replica_api import Api, until
from tests.integration.replica_process import ReplicaProcess
from tests.integration.world import SHORT_LEASE, World


@asynccontextmanager
async def follower(world: World) -> AsyncIterator[tuple[ReplicaProcess, Api]]:
    cell = world.cell
    with ReplicaProcess(cell, "r2", SHORT_LEASE, leads=False) as second:
        async with Api(second.api_url, cell, cell.token) as api:

            async def knows_the_leader() -> bool:
                return len((await api.get(ClusterView, "/cluster")).replicas) == 2

            await until(knows_the_leader, "a follower that knows both replicas")
            yield second, api

"""Answers the leader's queries about storage pools."""

from __future__ import annotations

import asyncio
import heapq
from typing import Any, cast

from agent.hypervisor.disks import GuestDisks
from agent.hypervisor.pools import MARKER, NodePools
from agent.pools.markers import PoolMarkers, foreign_cluster_fault, parse_marker
from shared.errors import FieldError, PoolSilent
from shared.messages.pools import (
    DesiredPool,
    ListedVolume,
    PoolListing,
    PoolQuery,
    PoolTrial,
    TryPool,
)
from shared.messages.queries import Query
from shared.runtime.codec import pack, unpack

# With names of 255 bytes, a listing stays below 3 MiB.
LISTED_MAX = 5000
# The leader waits 10 s.
ANSWER_LIMIT_S = 9.0


async def answer_pool_query(
    pools: NodePools, markers: PoolMarkers, disks: GuestDisks, query: Query
) -> bytes:
    question: PoolQuery = unpack(query.payload, cast(Any, PoolQuery))
    try:
        async with asyncio.timeout(ANSWER_LIMIT_S):
            if isinstance(question, TryPool):
                return pack(await _try_pool(pools, question.pool, markers.cluster_id))
            return pack(await _list_pool(disks, question.name))
    except TimeoutError:
        raise PoolSilent(f"the storage has not responded within {ANSWER_LIMIT_S:g} s") from None


async def _try_pool(pools: NodePools, pool: DesiredPool, cluster_id: str) -> PoolTrial:
    trial = await pools.try_pool(pool)
    marker = parse_marker(trial.marker)
    if marker is None or marker.cluster == cluster_id:
        return trial
    pointer = "/directory" if pool.ceph is None else "/ceph/pool"
    error = FieldError(pointer, "other_cluster", foreign_cluster_fault(pool.name, marker))
    return PoolTrial(errors=(*trial.errors, error))


async def _list_pool(disks: GuestDisks, pool: str) -> PoolListing:
    content = await disks.content(pool)
    volumes = [
        ListedVolume(
            name=name,
            size_bytes=size_bytes,
            used_bytes=content.allocated_bytes.get(name, 0),
            backing=content.below.get(name, ""),
        )
        for name, size_bytes in sorted(content.sizes_bytes.items())
        if name != MARKER
    ]
    largest = heapq.nlargest(LISTED_MAX, volumes, key=lambda volume: volume.used_bytes)
    return PoolListing(volumes=tuple(largest), omitted=len(volumes) - len(largest))

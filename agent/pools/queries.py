"""Answers the leader's queries about storage pools."""

from __future__ import annotations

import asyncio
import contextlib
import heapq
from functools import partial
from typing import Any, cast

from agent.hypervisor.disks import GuestDisks
from agent.hypervisor.pools import MARKER, NodePools
from agent.pools.markers import PoolMarkers, foreign_cluster_fault, parse_marker
from shared.derived.vm_properties import names_volume
from shared.errors import DiskMissing, FieldError, PoolSilent
from shared.messages.pools import (
    CheckPool,
    DesiredPool,
    ListedVolume,
    PoolAccess,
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
PROBE_LIMIT_S = 7.0
# Longer than the leader waits before it asks again.
LATE_LISTING_VALID_S = 120.0


class PoolListings:
    """A listing that outlasts its query continues, and answers the next one: in a Ceph pool, each
    image takes about 10 ms.
    """

    def __init__(self, disks: GuestDisks) -> None:
        self._disks = disks
        self._tasks: dict[str, asyncio.Task[PoolListing]] = {}

    async def read(self, pool: str) -> PoolListing:
        if (task := self._tasks.get(pool)) is None:
            task = self._tasks[pool] = asyncio.create_task(_list_pool(self._disks, pool))
            task.add_done_callback(partial(self._expire, pool))
        await asyncio.wait({task})
        self._forget(pool, task)
        return task.result()

    def _expire(self, pool: str, task: asyncio.Task[PoolListing]) -> None:
        valid_s = 0.0 if task.cancelled() or task.exception() else LATE_LISTING_VALID_S
        task.get_loop().call_later(valid_s, self._forget, pool, task)

    def _forget(self, pool: str, task: asyncio.Task[PoolListing]) -> None:
        if self._tasks.get(pool) is task:
            del self._tasks[pool]


async def answer_pool_query(
    pools: NodePools, markers: PoolMarkers, listings: PoolListings, query: Query
) -> bytes:
    question: PoolQuery = unpack(query.payload, cast(Any, PoolQuery))
    try:
        async with asyncio.timeout(ANSWER_LIMIT_S):
            if isinstance(question, TryPool):
                return pack(await _try_pool(pools, question.pool, markers.cluster_id))
            if isinstance(question, CheckPool):
                return pack(await _access(pools, markers, question.name))
            return pack(await listings.read(question.name))
    except TimeoutError:
        raise PoolSilent(
            f"the storage has not responded within {ANSWER_LIMIT_S:g} s: try again"
        ) from None


async def _access(pools: NodePools, markers: PoolMarkers, name: str) -> PoolAccess:
    """Probe first: an NFS client may read the marker from its cache."""
    try:
        async with asyncio.timeout(PROBE_LIMIT_S):
            if stall := await pools.stall(name):
                return PoolAccess(stall)
    except TimeoutError:
        return PoolAccess.UNRESPONSIVE
    if (verdict := await markers.verify(name)).fault:
        return PoolAccess.FAULTY
    return PoolAccess.UNMARKED if verdict.marker is None else PoolAccess.WORKS


async def _try_pool(pools: NodePools, pool: DesiredPool, cluster_id: str) -> PoolTrial:
    trial = await pools.try_pool(pool)
    marker = parse_marker(trial.marker)
    if marker is None or marker.cluster == cluster_id:
        return trial
    pointer = "/directory" if pool.ceph is None else "/ceph/pool"
    error = FieldError(pointer, "other_cluster", foreign_cluster_fault(pool.name, marker))
    return PoolTrial(errors=(*trial.errors, error))


async def _list_pool(disks: GuestDisks, pool: str) -> PoolListing:
    content, keys = await disks.content(pool), {}
    for name in filter(names_volume, sorted(content.encrypted)):
        with contextlib.suppress(DiskMissing):
            keys[name] = await disks.key_of(pool, name)
    volumes = [
        ListedVolume(
            name=name,
            size_bytes=size_bytes,
            used_bytes=content.allocated_bytes.get(name, 0),
            backing=content.below.get(name, ""),
            key=keys.get(name, ""),
        )
        for name, size_bytes in sorted(content.sizes_bytes.items())
        if name not in (MARKER, "lost+found")
    ]
    largest = heapq.nlargest(LISTED_MAX, volumes, key=lambda volume: volume.used_bytes)
    return PoolListing(volumes=tuple(largest), omitted=len(volumes) - len(largest))

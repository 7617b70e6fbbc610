"""Answers the leader's queries about storage pools."""

from __future__ import annotations

import asyncio
import heapq
from typing import Any, cast

from agent.hypervisor.disks import GuestDisks
from agent.hypervisor.pools import MARKER, NodePools
from shared.errors import PoolSilent
from shared.messages.pools import ListedVolume, PoolListing, PoolQuery, TryPool
from shared.messages.queries import Query
from shared.runtime.codec import pack, unpack

# With names of 255 bytes, a listing stays below 3 MiB.
LISTED_MAX = 5000
# The leader waits 10 s.
ANSWER_LIMIT_S = 9.0


async def answer_pool_query(pools: NodePools, disks: GuestDisks, query: Query) -> bytes:
    question: PoolQuery = unpack(query.payload, cast(Any, PoolQuery))
    try:
        async with asyncio.timeout(ANSWER_LIMIT_S):
            return await _answer(pools, disks, question)
    except TimeoutError:
        raise PoolSilent(f"the storage has not responded within {ANSWER_LIMIT_S:g} s") from None


async def _answer(pools: NodePools, disks: GuestDisks, question: PoolQuery) -> bytes:
    if isinstance(question, TryPool):
        return pack(await pools.try_pool(question.pool))
    content = await disks.content(question.name)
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
    return pack(PoolListing(volumes=tuple(largest), omitted=len(volumes) - len(largest)))

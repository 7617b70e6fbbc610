"""Tests listings of pools that take longer than the leader waits."""

from __future__ import annotations

import asyncio

import pytest

from agent.hypervisor.disk_plan import PoolVolumes
from agent.pools.queries import LATE_LISTING_VALID_S, PoolListings


class SlowDisks:
    reads = 0

    async def content(self, pool):
        self.reads += 1
        await asyncio.sleep(30)
        return PoolVolumes(sizes_bytes={"disk": 1}, allocated_bytes={}, below={})


@pytest.mark.virtual_clock
@pytest.mark.parametrize(("pause_s", "reads"), [(1, 1), (60, 1), (2 * LATE_LISTING_VALID_S, 2)])
async def test_late_listing_answers_only_the_next_query_and_only_while_recent(pause_s, reads):
    listings = PoolListings(disks := SlowDisks())
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(listings.read("fast"), 9)
    await asyncio.sleep(pause_s)
    assert [volume.name for volume in (await listings.read("fast")).volumes] == ["disk"]
    assert disks.reads == reads
    await listings.read("fast")
    assert disks.reads == reads + 1

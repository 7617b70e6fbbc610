"""A restore into a real etcd that is nearly full: what it deletes makes room for what it writes."""

from __future__ import annotations

import pytest

from controlplane.cluster_backup import into_etcd
from controlplane.cluster_backup.restoration import Restoration
from controlplane.store import keys
from controlplane.store.port import Put
from shared.records.cluster import Cluster
from shared.records.coordination import Applied
from tests.contract.store.etcd_process import EtcdCluster
from tests.contract.store.store_worlds import RELEASES, Release, etcd_world
from tests.worlds.core.world import BORN, CELL

pytestmark = [pytest.mark.etcd, pytest.mark.long]

QUOTA_BYTES = 32 * 2**20
VALUE = bytes(20_000)
COUNT = QUOTA_BYTES * 9 // 10 // 20_500
AT_ONCE = 40


@pytest.mark.parametrize("programs", RELEASES)
async def test_a_restore_replaces_what_fills_nine_tenths(programs: Release) -> None:
    puts = tuple(Put(f"{keys.STATE}vms/v{number:06d}", VALUE) for number in range(COUNT))
    restoration = Restoration(
        cluster=Cluster(id="cluster-1", cell=CELL, created_at=BORN),
        mark=Applied(group="group-1", seq=1),
        puts=puts,
        vms=COUNT,
        nodes=(),
        ended=0,
        left_out=(),
    )
    options = (f"--quota-backend-bytes={QUOTA_BYTES}",)
    with EtcdCluster(options=options, programs=programs()) as cluster:
        async with etcd_world(cluster) as world:
            fence = await world.lead()
            for start in range(0, COUNT, AT_ONCE):
                fence = await world.commit(fence, *puts[start : start + AT_ONCE])
            await world.store.resign(fence.leader_revision)
            await into_etcd.write(world.store, restoration, "i1")
            listing = await world.store.list(keys.STATE, keys_only=True)
            assert listing.count == COUNT + 1

"""Tests that etcd's alarms are seen, whichever member raised them, and that corruption stays."""

from __future__ import annotations

from typing import Any

import pytest

from controlplane.store import etcd_pb2, keys
from controlplane.store.port import Committed, Put
from controlplane.store.repair import free_space
from shared.errors import StoreCorrupt, StoreFull
from tests.contract.store.etcd_process import EtcdCluster
from tests.contract.store.store_worlds import RELEASES, Release, World, etcd_world, raise_alarm

pytestmark = pytest.mark.etcd


@pytest.mark.parametrize("programs", RELEASES)
async def test_etcd_alarms_are_reported_and_refuse_writes(programs: Release) -> None:
    pb: Any = etcd_pb2
    with EtcdCluster(programs=programs()) as cluster:
        async with etcd_world(cluster) as world:
            store = world.store
            fence = await world.lead()
            await raise_alarm(cluster, pb.NOSPACE)
            with pytest.raises(StoreFull):
                await store.commit(fence, [Put(keys.COMMIT_MARKER, b"")])
            assert await _alarms(world) == {"abc": ("NOSPACE",)}
            await free_space(store)
            assert await _alarms(world) == {}
            assert isinstance(await store.commit(fence, [Put(keys.COMMIT_MARKER, b"")]), Committed)

            await raise_alarm(cluster, pb.NOSPACE)
            await raise_alarm(cluster, pb.CORRUPT)
            for refused in (
                store.commit(fence, [Put(keys.COMMIT_MARKER, b"")]),
                store.grant_lease(60),
                store.disarm(),
                free_space(store),
            ):
                with pytest.raises(StoreCorrupt):
                    await refused
            assert sorted((await _alarms(world))["abc"]) == ["CORRUPT", "NOSPACE"]
            assert await store.get(keys.COMMIT_MARKER) is not None


async def _alarms(world: World) -> dict[str, tuple[str, ...]]:
    return {each.member_id: each.alarms for each in await world.store.members() if each.alarms}

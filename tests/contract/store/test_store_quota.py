"""Tests etcd's space alarm and the repair of a full store, on the model and on real members."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from typing import cast

import pytest

from controlplane.store import keys
from controlplane.store.port import (
    CommitGuard,
    Committed,
    Delete,
    Put,
    Room,
    Store,
)
from controlplane.store.space import StoreSpace
from shared.errors import StoreFull
from tests.contract.store.etcd_process import DEBIAN, EtcdCluster, newer_etcd
from tests.contract.store.store_worlds import (
    CALL_S,
    World,
    etcd_world,
    long_one,
    model_world,
    newer_one,
    newer_three,
    real_three,
)
from tests.worlds.contract.store import VMS, next_change, puts

QUOTA_BYTES = 2 * 2**20
# etcd measures its size every 100 ms; faster than that it is filled past its quota.
MEASURED_S = 0.15


@pytest.mark.parametrize("kind", ["model", long_one, real_three, newer_one, newer_three])
async def test_a_full_store_and_its_repair(kind: str) -> None:
    async with _small_world(kind) as world:
        await _full_and_repaired(world)


async def _full_and_repaired(world: World) -> None:
    store, key = world.store, f"{VMS}big"
    lease = await store.grant_lease(600)
    fence = await _put_until_full(world, key)
    space = StoreSpace(cast(Store, store), QUOTA_BYTES, lambda *figures: None)

    await space.reconcile()
    assert space.room is Room.FULL
    for refused in (
        store.grant_lease(60),
        store.commit(fence, [Put(keys.COMMIT_MARKER, b"mark")]),
        store.register_replica("r1", b"", lease),
    ):
        with pytest.raises(StoreFull):
            await refused
    # What adds nothing goes on: reads, renewals, watches, and transactions of deletions alone.
    assert await store.renew_lease(lease) > 0
    assert await store.get(key) is not None
    watching = store.watch(VMS, fence.marker_revision + 1)
    async with aclosing(watching):
        deleted = await store.commit(fence, [Delete(key)])
        assert (await next_change(watching)).deletes == (key,)
    assert isinstance(deleted, Committed)

    repaired = await space.repair()
    assert repaired.after_bytes < repaired.before_bytes
    assert repaired.skipped == ()
    assert await _space_state(space) == "enough"
    for member in await store.members():
        assert member.alarms == ()
        assert member.db_size_bytes < QUOTA_BYTES / 2
    fence = await world.commit(fence, *puts(1))
    assert await store.grant_lease(60)


async def _space_state(space: StoreSpace) -> str:
    await space.reconcile()
    return space.room.value


@asynccontextmanager
async def _small_world(kind: str) -> AsyncIterator[World]:
    """Yield a world with a small quota, of its own."""
    if kind == "model":
        async with model_world(QUOTA_BYTES) as (world, _):
            yield world
        return
    members = 1 if kind.endswith("one") else 3
    programs = newer_etcd() if kind.startswith("newer") else DEBIAN
    options = (f"--quota-backend-bytes={QUOTA_BYTES}",)
    with EtcdCluster(members, options=options, programs=programs) as cluster:
        async with etcd_world(cluster) as real:
            yield real


async def _put_until_full(world: World, key: str) -> CommitGuard:
    fence = await world.lead()
    async with asyncio.timeout(CALL_S):
        while True:
            writes = [Put(keys.COMMIT_MARKER, b"mark"), Put(key, bytes(2**18))]
            try:
                done = await world.store.commit(fence, writes)
            except StoreFull:
                return fence
            # The write that exhausts the quota may be committed although its answer is a refusal.
            if isinstance(done, Committed):
                fence = CommitGuard(fence.leader_revision, done.revision)
            else:
                assert done.mark is not None
                fence = CommitGuard(fence.leader_revision, done.mark.mod_revision)
            await asyncio.sleep(MEASURED_S)

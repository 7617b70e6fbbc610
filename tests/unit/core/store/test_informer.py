"""The watch cache over a model etcd: compaction, poison, audits, terms that come and go."""

from __future__ import annotations

import asyncio
from typing import cast

import pytest
from msgspec.structs import replace

from controlplane.state.cluster_state import ClusterState
from controlplane.store import informer as informer_module
from controlplane.store import keys
from controlplane.store.informer import Informer
from controlplane.store.port import (
    Delete,
    Put,
    Store,
)
from shared.model import Vm
from shared.records.cluster import Cluster
from shared.records.identity import ApiKey
from shared.runtime.codec import pack
from tests.contract.store.store_worlds import model_world
from tests.worlds.core.world import BORN
from tests.worlds.store.informer_world import (
    A_WHILE_S,
    REPLICA,
    api_key,
    event,
    following,
    nothing,
    put,
)

pytestmark = pytest.mark.virtual_clock


async def test_informer_lists_once_and_then_follows_the_watch() -> None:
    async with following() as it:
        assert list(it.state.api_keys) == ["key-a"]
        await it.commit(put("key-b"), event(2))
        await it.commit(Delete(put("key-a").key), Delete(event(1).key))
        assert await it.seen() == ["key-b"]
        assert list(it.state.history) == [2]
        assert it.state.revision == it.fence.marker_revision
        assert it.store.listings == 1


async def test_after_a_compaction_it_lists_again_and_finds_what_was_deleted() -> None:
    async with following() as it:
        for index in range(3):
            it.cluster.kill(index)
        await asyncio.sleep(A_WHILE_S)
        for index in range(3):
            it.cluster.restart(index)
        # What was missed is gone from etcd's history before the watch comes back.
        await it.commit(Delete(put("key-a").key), put("key-b"), Delete(event(1).key))
        await it.commit(put("key-c"))
        await it.world.store.compact(it.fence.marker_revision)
        it.store.failures = 2
        assert await it.seen() == ["key-b", "key-c"]
        assert it.state.history == {}
        assert it.store.listings == 4


async def test_key_deleted_in_the_compacted_revision_is_gone_after_a_takeover() -> None:
    async with following() as it:
        await it.commit(put("key-b"))
        assert await it.seen() == ["key-a", "key-b"]
        for index in range(3):
            it.cluster.kill(index)
        await asyncio.sleep(A_WHILE_S)
        for index in range(3):
            it.cluster.restart(index)
        await it.commit(Delete(put("key-a").key))
        await it.world.store.compact(it.fence.marker_revision)
        assert await it.seen() == ["key-b"]
        it.informer.audit_only()
        await it.informer.load(it.fence.leader_revision)
        assert sorted(it.state.api_keys) == ["key-b"]


async def test_a_leader_whose_watch_is_behind_a_compaction_goes_on_after_it(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with following() as it:
        it.informer.audit_only()
        for index in range(3):
            it.cluster.kill(index)
        await asyncio.sleep(A_WHILE_S)
        for index in range(3):
            it.cluster.restart(index)
        await it.commit(put("key-b"))
        await it.commit(put("key-b"))
        await it.world.store.compact(it.fence.marker_revision)
        await asyncio.sleep(A_WHILE_S)
        assert caplog.text.count("the watch fell behind a compaction") == 1
        await it.commit(put("key-a", "other"))
        it.state.advanced(it.fence.marker_revision + 1)
        await asyncio.sleep(A_WHILE_S)
        assert it.informer.mismatches == 1


async def test_informer_reads_only_the_values_that_memory_lacks() -> None:
    async with following() as it:
        await it.commit(put("key-b"), put("key-c"), event(2))
        await it.seen()
        known, whole = it.state.api_keys["key-b"], it.store.listings
        it.store.reads.clear()
        # As if the watch had lost two changes and a deletion, and brought one twice.
        it.informer._marker_version = None
        it.state.remove(ApiKey, "key-c")
        it.state.put(known.record, 1)
        it.state.put(replace(known.record, id="key-z"), known.revision)
        it.state.remove_history(2)
        await it.informer.load(it.fence.marker_revision)
        assert sorted(it.state.api_keys) == ["key-a", "key-b", "key-c"]
        assert it.state.api_keys["key-b"] == known
        assert sorted(it.state.history) == [1, 2]
        assert it.store.listings == whole + 1
        assert it.store.reads == [event(2).key, put("key-b").key, put("key-c").key]


async def test_informer_removes_a_deleted_record_beside_an_unreadable_one() -> None:
    async with following() as it:
        await it.commit(Put(put("key-b").key, b"poison"))
        await it.seen()
        # As many as are listed, and one of them is not there any more.
        it.informer._marker_version = None
        it.state.put(api_key("key-z"), 1)
        await it.informer.load(it.fence.marker_revision)
        assert sorted(it.state.api_keys) == ["key-a"]
        assert it.informer.unreadable == {put("key-b").key}


async def test_a_leader_finds_replicas_that_the_watch_has_skipped() -> None:
    async with following() as it:
        it.informer.audit_only()
        lease = await it.world.store.grant_lease(60)
        await it.world.store.register_replica("r1", pack(REPLICA), lease)
        await asyncio.sleep(A_WHILE_S)
        it.informer.replicas = {"r2": REPLICA}
        await it.informer.read_replicas()
        assert it.informer.replicas == {"r1": REPLICA}


async def test_a_poisoned_record_is_set_aside_and_stopsnothing() -> None:
    async with following() as it:
        poisoned = put("key-b").key
        await it.commit(Put(poisoned, b"\xc1"), put("key-c"))
        assert await it.seen() == ["key-a", "key-c"]
        assert it.informer.unreadable == {poisoned}
        assert [it.state.has_unreadable(kind) for kind in (ApiKey, Vm)] == [True, False]
        await it.commit(put("key-b"))
        assert await it.seen() == ["key-a", "key-b", "key-c"]
        assert it.informer.unreadable == set()


async def test_keys_of_a_newer_release_come_and_go() -> None:
    async with following() as it:
        for audited in (False, True):
            if audited:
                it.informer.audit_only()
            foreign = [f"{keys.STATE}quotas/q-1", f"{keys.HISTORY}summary"]
            await it.commit(*(Put(key, b"?") for key in foreign))
            await it.commit(*(Delete(key) for key in foreign))
            await it.commit(put("key-b"))
            await asyncio.sleep(A_WHILE_S)
        assert sorted(it.state.api_keys) == ["key-a", "key-b"]
        assert it.informer.unreadable == set()


async def test_a_listing_takes_poisoned_and_foreign_keys() -> None:
    async with following() as it:
        await it.commit(Put(f"{keys.HISTORY}summary", b"?"), Put(put("key-b").key, b"?"))
        state = ClusterState()
        informer = Informer(cast(Store, it.world.store), state)
        await informer.load(0)
        assert list(state.api_keys) == ["key-a"]
        assert len(informer.unreadable) == 2


async def test_replicas_are_known_while_they_are_registered() -> None:
    async with following() as it:
        lease = await it.world.store.grant_lease(60)
        await it.world.store.register_replica("r1", pack(REPLICA), lease)
        await asyncio.sleep(A_WHILE_S)
        assert it.informer.replicas == {"r1": REPLICA}
        await it.world.store.revoke_lease(lease)
        await asyncio.sleep(A_WHILE_S)
        assert it.informer.replicas == {}


async def test_memory_is_at_a_revision_that_its_leader_comes_to_as_well() -> None:
    """Leadership and registrations are written to etcd without the leader's applier and memory."""

    async with following() as it:
        committed = it.fence.marker_revision
        lease = await it.world.store.grant_lease(60)
        await it.world.store.register_replica("r1", pack(REPLICA), lease)
        await asyncio.sleep(A_WHILE_S)
        assert it.informer.replicas == {"r1": REPLICA}
        assert it.state.revision == committed
        # Neither does a listing show what nobody has committed.
        state = ClusterState()
        informer = Informer(cast(Store, it.store), state)
        await informer.load(0)
        assert state.revision == committed
        await informer.load(0)
        assert state.revision == committed


async def test_leader_key_waiters_are_woken_when_it_is_written_or_deleted() -> None:
    async with following() as it:
        changed = it.informer.leader_key.next()
        await it.commit(put("key-b"))
        await asyncio.sleep(A_WHILE_S)
        assert not changed.done(), "another key"
        await it.world.store.resign(it.fence.leader_revision)
        await asyncio.sleep(A_WHILE_S)
        assert changed.done()
        changed = it.informer.leader_key.next()
        await it.world.lead()
        await asyncio.sleep(A_WHILE_S)
        assert changed.done()


async def test_informer_takes_no_value_newer_than_its_listing() -> None:
    """Memory says at which revision it is: nothing in it may be newer."""

    async with following() as it:
        await it.commit(put("key-b"))
        state = ClusterState()
        informer = Informer(cast(Store, it.store), state)

        async def change() -> None:
            it.store.before_read = nothing
            await it.commit(put("key-a", "other"), put("key-b", "other"))

        listed = it.fence.marker_revision
        it.store.before_read = change
        await informer.load(0)
        assert state.revision == listed
        assert [kept.record.role for kept in state.api_keys.values()] == ["admin", "admin"]


async def test_a_later_listing_is_never_seen_half_taken(monkeypatch: pytest.MonkeyPatch) -> None:
    """A first one is, by nobody who reads: the revision is 0 until it is whole."""
    monkeypatch.setattr(informer_module, "APPLIED_AT_ONCE", 1)

    async with following() as it:
        state = ClusterState()
        informer = Informer(cast(Store, it.store), state)
        seen: set[tuple[int, frozenset[str]]] = set()

        async def look() -> None:
            while True:
                seen.add((state.revision, frozenset(state.api_keys)))
                await asyncio.sleep(0)

        looking = asyncio.ensure_future(look())
        await it.commit(put("key-a"), put("key-b"))
        await informer.load(0)
        await it.commit(put("key-c"), put("key-d"))
        await informer.load(0)
        await asyncio.sleep(0)
        looking.cancel()
        shown = {at: [len(found) for when, found in seen if when == at] for at, _ in seen}
        assert len(shown.pop(0)) > 1
        assert [shown[at] for at in sorted(shown)] == [[2], [4]]


async def test_watch_only_audits_memory_while_this_replica_leads() -> None:
    async with following() as it:
        it.informer.audit_only()
        await it.commit(put("key-a", "other"))
        foreign_revision = it.fence.marker_revision
        it.state.advanced(foreign_revision + 1)
        await asyncio.sleep(A_WHILE_S)

        assert it.informer.mismatches == 1
        assert it.state.api_keys["key-a"].record.role == "admin"


async def test_commits_of_this_leader_are_no_mismatch() -> None:
    async with following() as it:
        it.informer.audit_only()
        await it.commit(put("key-b"))
        it.state.put(api_key("key-b"), it.fence.marker_revision)
        it.state.advanced(it.fence.marker_revision)
        await asyncio.sleep(A_WHILE_S)

        assert it.informer.mismatches == 0


async def test_after_a_term_it_follows_again_even_if_the_first_listing_fails() -> None:
    """A commit with an unknown outcome may be in etcd, but not in the leader's memory."""

    async with following() as it:
        it.informer.audit_only()
        await it.commit(put("key-unknown"))
        await asyncio.sleep(A_WHILE_S)
        assert sorted(it.state.api_keys) == ["key-a"]
        it.store.failures = 3
        it.informer.follow_again()
        assert await it.seen() == ["key-a", "key-unknown"]


async def test_a_listing_that_comes_late_never_takes_the_leaders_memory_back() -> None:
    async with following() as it:
        it.store.answers_pass.clear()
        it.informer.follow_again()
        await asyncio.sleep(A_WHILE_S)  # the listing has been read, and is on its way
        it.informer.audit_only()
        await it.commit(put("key-a", "newer"))
        it.state.put(api_key("key-a", "newer"), it.fence.marker_revision)
        it.state.advanced(it.fence.marker_revision)
        it.store.answers_pass.set()
        await asyncio.sleep(A_WHILE_S)

        assert it.state.api_keys["key-a"].record.role == "newer"
        assert it.state.api_keys["key-a"].revision == it.fence.marker_revision


async def test_memory_of_before_a_restore_is_read_again_although_its_revisions_are_the_same() -> (
    None
):
    """A replica that was cut off, and not stopped, meets an etcd that has counted up to it."""

    state = ClusterState()
    for epoch, role in ((1, "before"), (1_800_000_000, "restored")):
        async with model_world() as (world, _):
            cluster = Cluster(id="cluster-1", cell="abc123", epoch=epoch, created_at=BORN)
            fence = await world.commit(
                await world.lead(), Put(keys.CLUSTER, pack(cluster)), put("key-a", role)
            )
            if epoch == 1:
                await world.commit(fence, put("key-b"))
            else:
                await world.commit(fence, put("key-c"))
            await Informer(world.store, state).load(0)
    assert state.api_keys["key-a"].record.role == "restored"
    assert sorted(state.api_keys) == ["key-a", "key-c"]
    known = state.cluster()
    assert known is not None
    assert known.epoch == 1_800_000_000


async def test_a_listing_that_was_due_when_a_term_began_is_not_made_in_it() -> None:
    async with following() as it:
        it.informer.follow_again()
        it.informer.audit_only()
        listings = it.store.listings
        await asyncio.sleep(A_WHILE_S)

        assert it.store.listings == listings

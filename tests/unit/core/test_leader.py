"""One term after the other: takeover from a fresh listing, an end that leaves nothing behind."""

from __future__ import annotations

import asyncio

import pytest
from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.transaction import Transaction
from controlplane.commands.upgrade import SCHEMA_LEVEL_MIN
from controlplane.commands.vm.vms import DeleteVm
from controlplane.reconcilers.placement.cooldowns import EndCooldowns
from controlplane.store import keys
from shared.errors import (
    AutomationOnHold,
    LeadershipLost,
    NoLeader,
    NovacronError,
    ReleaseTooNew,
    ReleaseTooOld,
)
from shared.messages.queries import Query, QueryKind
from shared.model import SCHEMA_LEVEL
from shared.parts.restores import Restored
from shared.records.cluster import Cluster
from tests.worlds.core.leader import FOUNDING, LIMIT_S, replica
from tests.worlds.core.world import BORN, USER

pytestmark = pytest.mark.virtual_clock


class PutCluster(Struct, frozen=True, kw_only=True):
    """Writes the cluster's record as it is given."""

    cluster: Cluster

    def decide(self, transaction: Transaction) -> None:
        transaction.put(self.cluster)


async def test_without_a_term_nothing_is_taken() -> None:
    async with replica() as it:
        query = Query(id="q", kind=QueryKind.CONSOLE_LOG, vm_id="v", domain_name="v")
        with pytest.raises(NoLeader):
            await it.create("early")
        with pytest.raises(NoLeader):
            await it.leader.ask("node-1", query)
        assert it.leader.term is None


async def test_a_term_begins_with_a_cluster_and_carries_its_epoch() -> None:
    async with replica() as it:
        leading = await it.win()
        assert it.state.cluster() == FOUNDING.cluster
        assert it.leader.term is not None
        assert it.leader.term.epoch == 3
        await it.create("web-1")
        assert it.names() == {"web-1"}
        leading.cancel()


async def test_a_lost_term_ends_everything_and_the_next_one_knows_everything() -> None:
    async with replica() as it:
        replica_observers = list(it.state._observers)
        leading = await it.win()
        await it.create("web-1")
        first = it.leader.term
        assert first is not None
        await it.world.store.resign(first.revision)
        with pytest.raises(NovacronError):
            await it.create("web-2")
        with pytest.raises(LeadershipLost):
            await leading
        assert it.leader.term is None
        assert it.leader.agent_sessions is None
        assert it.state._observers == replica_observers

        leading = await it.win()
        await it.create("web-3")
        assert it.leader.term is not None
        assert it.leader.term > first
        assert it.names() == {"web-1", "web-3"}
        assert len(it.state.api_keys) == 1
        leading.cancel()
        await asyncio.gather(leading, return_exceptions=True)
        await asyncio.sleep(5)
        assert it.names() == {"web-1", "web-3"}, "a follower again"


@pytest.mark.parametrize(
    ("level", "error", "what_to_do"),
    [
        (SCHEMA_LEVEL + 1, ReleaseTooOld, "upgrade this replica"),
        (SCHEMA_LEVEL_MIN - 1, ReleaseTooNew, "reinstall the previous release"),
    ],
)
async def test_a_cluster_of_another_level_is_not_led_and_nothing_of_it_is_touched(
    level: int, error: type[Exception], what_to_do: str
) -> None:
    async with replica() as it:
        leading = await it.win()
        assert it.leader.unfit() == ""
        # As a leader of another release leaves it, while this one follows.
        other = replace(FOUNDING.cluster, schema_level=level)
        await it.leader.apply(PutCluster(cluster=other), LIMIT_S)
        term = it.leader.term
        assert term is not None
        leading.cancel()
        await asyncio.gather(leading, return_exceptions=True)
        await it.world.store.resign(term.revision)
        await asyncio.sleep(5)
        revision = it.state.revision

        leading = await it.win()
        with pytest.raises(error, match=what_to_do):
            await leading
        assert what_to_do in it.leader.unfit()
        assert it.leader.term is None
        assert it.state.cluster() == other
        with pytest.raises(NoLeader):
            await it.create("web-1")
        listing = await it.store.list(keys.STATE)
        assert max(item.mod_revision for item in listing.items) <= revision


async def test_numbers_of_history_go_on_over_terms() -> None:
    async with replica() as it:
        for name in ("a", "b", "c"):
            leading = await it.win()
            await it.create(name)
            term = it.leader.term
            assert term is not None
            leading.cancel()
            await asyncio.gather(leading, return_exceptions=True)
            await it.world.store.resign(term.revision)
        assert sorted(it.state.history) == list(range(1, it.state.last_seq + 1))


async def test_loop_that_calls_a_use_case_is_on_hold_unlike_a_client(monkeypatch):
    async with replica() as it:
        refusals = []

        async def delete_by_loop(loop):
            for vm_id in list(it.state.vms):
                with pytest.raises(AutomationOnHold):
                    await it.leader.apply(DeleteVm(vm_id=vm_id, by=USER), LIMIT_S)
                refusals.append(vm_id)

        monkeypatch.setattr(EndCooldowns, "reconcile", delete_by_loop)
        leading = await it.win()
        restored = Restored(backup_at=BORN, at=BORN, recovering=False, awaits_review=True)
        cluster = replace(FOUNDING.cluster, restored=restored)
        await it.leader.apply(PutCluster(cluster=cluster), LIMIT_S)
        await it.create("web-1")
        await asyncio.sleep(2 * EndCooldowns.period_s)
        await it.leader.apply(DeleteVm(vm_id=refusals[0], by=USER), LIMIT_S)
        assert it.names() == set()
        leading.cancel()


@pytest.mark.parametrize("is_forwarded", [False, True], ids=["on the leader", "on a follower"])
async def test_job_of_a_replica_is_on_hold_unlike_a_client(is_forwarded):
    async with replica() as it:
        leading = await it.win()
        restored = Restored(backup_at=BORN, at=BORN, recovering=False, awaits_review=True)
        cluster = replace(FOUNDING.cluster, restored=restored)
        await it.leader.apply(PutCluster(cluster=cluster), LIMIT_S)
        await it.create("web-1")
        deletion, refusals = DeleteVm(vm_id=next(iter(it.state.vms)), by=USER), []
        link = it.link(is_forwarded=is_forwarded)

        async def delete_by_job():
            try:
                await link.execute(deletion)
            except AutomationOnHold as refusal:
                refusals.append(refusal)

        it.features.setup.jobs[:] = [delete_by_job]
        running = asyncio.create_task(it.features.run())
        await asyncio.sleep(1)
        running.cancel()

        assert (len(refusals), it.names()) == (1, {"web-1"})
        await link.execute(deletion)
        assert it.names() == set()
        leading.cancel()

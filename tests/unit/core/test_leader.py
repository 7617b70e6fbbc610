"""One term after the other: takeover from a fresh listing, an end that leaves nothing behind."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import cast

import pytest
from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.transaction import Transaction
from controlplane.commands.upgrade import SCHEMA_LEVEL_MIN
from controlplane.commands.vm.migrations import MigrationLimits
from controlplane.commands.vm.vms import CreateVm
from controlplane.election import ElectedTerm
from controlplane.feature import ReplicaSetup
from controlplane.features.installed import FEATURES
from controlplane.leader import Leader, LeaderDependencies
from controlplane.registry import default_ports
from controlplane.replica_ports import Bootstrap, ReplicaPorts, ReplicaSettings
from controlplane.scheduler.request import SchedulerSettings
from controlplane.sessions.agent_sessions import AgentSessionSettings
from controlplane.state import ClusterState
from controlplane.store import keys
from controlplane.store.history import History
from controlplane.store.informer import Informer
from controlplane.store.port import Store
from controlplane.telemetry.exporter import unscraped_metrics
from controlplane.telemetry.windows import Windows
from shared.errors import LeadershipLost, NoLeader, NovacronError, ReleaseTooNew, ReleaseTooOld
from shared.messages.protocol import Query, QueryKind
from shared.model import SCHEMA_LEVEL, ApiKey, Cluster
from shared.runtime.executor import inline
from shared.runtime.ids import IdSource
from tests.contract.store_worlds import World, model_world
from tests.unit.core.test_election import LoopClock
from tests.worlds.core.core_world import BORN, USER, spec
from tests.worlds.core.lone_replica import own_reads

pytestmark = pytest.mark.virtual_clock

FOUNDING = Bootstrap(
    Cluster(id="cluster-1", cell="abc123", epoch=3, created_at=BORN),
    ApiKey(id="key-1", sha256="", principal="admin", role="admin", created_at=BORN),
)


class PutCluster(Struct, frozen=True, kw_only=True):
    """Writes the cluster's record as it is given."""

    cluster: Cluster

    def decide(self, transaction: Transaction) -> None:
        transaction.put(self.cluster)


LIMIT_S = 5.0


class Replica:
    def __init__(self, world: World) -> None:
        self.world = world
        self.store = cast(Store, world.store)
        self.state = ClusterState()
        self.informer = Informer(self.store, self.state)
        self.history = History(None, inline)
        self.clock = LoopClock()
        self.leader = Leader(
            LeaderDependencies(
                store=self.store,
                state=self.state,
                informer=self.informer,
                ids=IdSource("abc123", self.clock, random.Random(1)),
                clock=self.clock,
                bootstrap=FOUNDING,
                session_settings=AgentSessionSettings(),
                scheduler=SchedulerSettings(),
                metrics=unscraped_metrics(Windows()),
                limits=MigrationLimits(),
                offload=inline,
                progress=lambda progress: None,
                copied=lambda: 0,
                encryptor=None,
                rng=random.Random(1),
                replica=self._features(),
            )
        )
        self.following = asyncio.ensure_future(self.informer.run(lambda: None))

    def _features(self) -> ReplicaSetup:
        given = {
            "store": self.store,
            "history": self.history,
            "clock": self.clock,
            "rng": random.Random(1),
            "bootstrap": FOUNDING,
            "offload": inline,
        }
        setup = ReplicaSetup(
            settings=ReplicaSettings(
                name="r1", incarnation="", url="", agent_address="", version=""
            ),
            resources=ReplicaPorts(**(dict.fromkeys(ReplicaPorts.__struct_fields__) | given)),
            state=self.state,
            informer=self.informer,
            ports=default_ports(),
            peer_reads=own_reads(Windows(), self.clock),
            cpu_week=None,
            replicas=tuple,
            context=None,
            health=dict,
            leader_revision=int,
        )
        for feature in FEATURES:
            feature.on_replica(setup)
        return setup

    async def win(self) -> asyncio.Future[None]:
        """Win the election and lead."""
        fence = await self.world.lead(3600)
        elected = ElectedTerm(fence.leader_revision, self.clock.boottime_s(), 3600.0, self.clock)
        leading = asyncio.ensure_future(self.leader.lead(elected))
        await asyncio.sleep(1)
        return leading

    async def create(self, name: str) -> None:
        await self.leader.apply(
            CreateVm(name=name, tenant="default", labels={}, spec=spec(), by=USER), LIMIT_S
        )

    def names(self) -> set[str]:
        return {stored.record.name for stored in self.state.vms.values()}


@asynccontextmanager
async def replica() -> AsyncIterator[Replica]:
    async with model_world() as (world, _):
        made = Replica(world)
        await asyncio.sleep(1)
        try:
            yield made
        finally:
            made.following.cancel()
            await asyncio.gather(made.following, return_exceptions=True)
            await made.history.close()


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
        assert it.state._observers == []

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

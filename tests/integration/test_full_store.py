"""Tests a full etcd: it is reported, reads and guests go on, the leader stays, a repair ends it."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial

import pytest

from controlplane.services.schemas.cluster_views import ClusterView
from controlplane.services.schemas.views import EventList
from controlplane.store.etcd_grpc import GrpcMember
from controlplane.store.etcd_rpc import DeleteOp, PutOp, Txn, prefix_end
from shared.errors import OutcomeUnknown, StoreFull
from shared.model import Problem, VmPhase
from tests.contract.store.store_worlds import CALL_S, SLOW_ON, Release
from tests.integration.replica_api import Api, Refused, until
from tests.integration.replica_process import ReplicaProcess
from tests.integration.simulated_agent import WitnessNode
from tests.integration.world import SHORT_LEASE, World, new_world
from tests.worlds.integration.two_replicas import follower

pytestmark = pytest.mark.etcd

QUOTA_BYTES = 8 * 2**20
# Data of another application in the same etcd, which NovaCron cannot compact.
FILLER = "/somebody-else/"
MEASURED_S = 0.15
REPAIR = "/api/v1/cluster/actions/repair-store"


async def fill_up(world: World) -> None:
    member = GrpcMember(world.etcd.endpoints[0], None)
    try:
        with pytest.raises(StoreFull):
            await _put_for_ever(member)
    finally:
        await member.close()


async def _put_for_ever(member: GrpcMember) -> None:
    number = 0
    while True:
        number += 1
        await member.txn(Txn((), (PutOp(f"{FILLER}{number}", bytes(2**18)),)), CALL_S)
        # etcd measures its size every 100 ms; faster than that it is filled past its quota.
        await asyncio.sleep(MEASURED_S)


async def remove_filler(world: World) -> None:
    member = GrpcMember(world.etcd.endpoints[0], None)
    try:
        await member.txn(Txn((), (DeleteOp(FILLER, prefix_end(FILLER)),)), CALL_S)
    finally:
        await member.close()


async def room(api: Api) -> str:
    return (await api.get(ClusterView, "/cluster")).store.room


@pytest.mark.parametrize("programs", SLOW_ON)
async def test_a_full_store_is_told_harms_no_guest_and_is_repaired(programs: Release) -> None:
    quota = f"--quota-backend-bytes={QUOTA_BYTES}"
    # Configured lower than it is, so that space is still scarce after a defragmentation.
    settings = {"etcd": {"quota_bytes": QUOTA_BYTES * 3 // 4}}
    async with (
        new_world(settings, etcd_options=(quota,), etcd_programs=programs()) as world,
        world.agent(WitnessNode("n1")),
    ):
        api = world.api
        await api.done(await api.create("web"))
        web = await api.vm("web")
        leader = (await api.get(ClusterView, "/cluster")).leader
        await fill_up(world)

        for write in (
            partial(api.create, "db"),
            partial(api.act, "web", "stop"),
            partial(api.delete, "web"),
        ):
            problem = await until(partial(_why_full, write), "a refusal for want of room")
            assert problem.status == 507
            assert "repair-store" in problem.detail

        async def is_told() -> bool:
            return await room(api) == "full"

        await until(is_told, "a replica that says so")
        ready = await api.send("GET", "/readyz")
        assert ready.status_code == 200
        assert {"name": "room", "ok": False}.items() <= ready.json()["checks"][-1].items()
        assert "\nnovacron_store_full 1.0\n" in (await api.send("GET", "/metrics")).text
        assert (await api.send("GET", "/api/v1/vms/web/console-log")).status_code == 200
        assert (await api.vm("web")).status.phase is VmPhase.RUNNING

        # With all of it still there, room is scarce at best: for what cannot be done without.
        repaired = await api.send("POST", REPAIR)
        assert (repaired.status_code, repaired.json()["store"]["room"]) == (200, "scarce")
        with pytest.raises(Refused) as refused:
            await api.create("db")
        assert "new VMs are refused" in refused.value.problem.detail
        assert world.starts_and_ends(web.id) == (1, 0)
        # The lease was renewed all the time.
        assert (await api.get(ClusterView, "/cluster")).leader == leader
        await api.done(await api.act("web", "stop"))
        await api.done(await api.act("web", "start"))

        await remove_filler(world)
        assert (await api.send("POST", REPAIR)).json()["store"]["room"] == "enough"
        events = (await api.get(EventList, "/events", limit=500)).items
        assert [e.kind for e in events].count("cluster.store_repaired") == 2
        await api.done(await api.delete("web"))
        await api.done(await api.create("db"))
        await world.agrees()


async def test_a_follower_repairs_what_lets_nobody_lead() -> None:
    quota = f"--quota-backend-bytes={QUOTA_BYTES}"
    async with (
        new_world(SHORT_LEASE, etcd_options=(quota,)) as world,
        follower(world) as (second, api),
    ):
        await fill_up(world)
        world.replica.kill()

        async def nobody_leads() -> bool:
            return (await api.get(ClusterView, "/cluster")).leader is None

        await until(nobody_leads, "the end of the lease")
        assert (await api.vms()) == ()
        # Without room there is no lease to lead under.
        await until(lambda: _says(second, "the leader election failed"), "a campaign in vain")
        await remove_filler(world)
        repaired = await api.send("POST", REPAIR)
        assert repaired.status_code == 200, repaired.text
        leader = (await api.get(ClusterView, "/cluster")).leader
        assert leader is not None
        assert leader.replica == "r2"
        await api.create("web", power="stopped")
        world.api = api


async def _why_full(write: Callable[[], Awaitable[object]]) -> Problem | None:
    """Return why a write is refused; None while etcd is too slow to tell."""
    with pytest.raises(Refused) as refused:
        await write()
    problem = refused.value.problem
    if problem.code == OutcomeUnknown.code:
        return None
    assert problem.code == StoreFull.code
    return problem


async def _says(replica: ReplicaProcess, text: str) -> bool:
    return text in replica.log_text()

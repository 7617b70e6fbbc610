"""The gateways of a router in a calm cluster: when they move, and when they do not."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from agent.hypervisor.ovn_faults import OvnFault
from controlplane.features.ovn.host_lookup import NoHostLookup
from controlplane.features.ovn.simulated import DEBIAN_13
from controlplane.features.ovn.wiring import MACHINES, LogicalRouter, Machines
from controlplane.features.routers.reconcilers.gateways import DOUBT_LIMIT_S, TAKEOVER_LIMIT_S
from controlplane.services.node.admission import revoke
from controlplane.services.node.drains import drain_node, plan_drain
from controlplane.services.node.nodes import remove_node, set_cordon
from controlplane.services.pools.changes import create_pool
from controlplane.services.resources.named_resources import delete_item
from controlplane.services.resources.networks import NETWORKS, change_network, create_network
from controlplane.services.schemas.networks import NetworkPatch
from controlplane.services.schemas.pools import NewCephSource, NewPool
from controlplane.services.schemas.requests import CordonOrder, DrainOrder, RevokeOrder
from shared.parts.ovn import OvnState
from tests.sim.bench import ADMIN
from tests.sim.components.process import current
from tests.sim.disaster import Disaster
from tests.sim.overlay_bench import LEADER_FAULTS, LeaderFault, kill
from tests.sim.router_bench import RouterBench, run
from tests.sim.workloads.overlays import APP
from tests.sim.workloads.routers import PUBLIC
from tests.worlds.api.pools import KEY
from tests.worlds.sim.fencing import cut_off

# The agent's silence limit, and the time that a doubtful gateway then has.
GIVEN_UP_S = 10 + DOUBT_LIMIT_S + 3


@pytest.mark.parametrize("how", ["killed", "cut off"])
def test_takeover_from_a_dead_gateway_is_recorded_and_does_not_fail_back(how: str) -> None:
    async def story(bench: RouterBench) -> None:
        await bench.begin_routed()
        dead, successor = bench.third, bench.gateways[1]
        if how == "killed":
            dead.lose_power()
        else:
            cut_off(bench, [dead.name], [*bench.cluster.nodes, *bench.cluster.replicas])
        await asyncio.sleep(2)
        await bench.stays_reachable(1)
        await bench.until(lambda: bench.gateways[0] == successor, TAKEOVER_LIMIT_S)

        bench.cluster.network.heal_all()
        if how == "killed":
            dead.boot()
        await asyncio.sleep(4)
        await bench.stays_reachable(10)
        assert (bench.moves, bench.gateways[-1]) == ([successor], dead.name)

    run(story)


def test_gateway_releases_a_router_when_the_last_overlay_network_is_deleted() -> None:
    async def story(bench: RouterBench) -> None:
        await bench.begin_empty()
        await create_network(bench.cluster.context(), ADMIN, APP)
        await bench.add_router()
        await bench.until(lambda: bool(bench.carriers), 30)

        await delete_item(bench.cluster.context(), ADMIN, NETWORKS, APP.name)
        await bench.until(lambda: not bench.carriers, 5)

    run(story)


def test_gateway_that_has_the_port_for_a_moment_does_not_keep_it() -> None:
    async def story(bench: RouterBench) -> None:
        await bench.begin_routed()
        cut_off(bench, [bench.third.name], [*bench.cluster.nodes])
        await asyncio.sleep(TAKEOVER_LIMIT_S - 1)
        bench.cluster.network.heal_all()
        await asyncio.sleep(10)
        assert bench.moves == []

    run(story)


def test_gateway_leaves_a_pulled_uplink_within_ten_seconds_and_stays_away() -> None:
    async def story(bench: RouterBench) -> None:
        await bench.begin_routed()
        successor = bench.gateways[1]
        bench.third.ovn.pull_uplink()
        assert bench.reached() == []
        await bench.until(lambda: bench.reached() == ["a"], 10)

        bench.third.ovn.mend()
        await asyncio.sleep(1)
        await bench.stays_reachable(8)
        assert (bench.moves, bench.gateways[-1]) == ([successor], bench.third.name)

    run(story)


def test_gateway_stays_while_its_agent_is_down_and_its_controller_restarts() -> None:
    async def story(bench: RouterBench) -> None:
        await bench.begin_routed()
        bench.third.crash_agent()
        await bench.stays_reachable(GIVEN_UP_S)
        bench.third.start_agent()
        bench.third.ovn.fail(OvnFault.NO_CONTROLLER)
        await bench.stays_reachable(3)
        bench.third.ovn.mend()
        await bench.stays_reachable(DOUBT_LIMIT_S)
        assert bench.moves == []

    run(story)


def test_gateway_stays_while_its_switch_refuses_a_guest_s_port() -> None:
    async def story(bench: RouterBench) -> None:
        await bench.begin_routed()
        bench.third.ovn.fail(OvnFault.PORT_REFUSED)
        await bench.stays_reachable(GIVEN_UP_S)
        assert bench.moves == []

    run(story)


@pytest.mark.parametrize(
    "fault", [kill, *(pytest.param(fault, marks=pytest.mark.long) for fault in LEADER_FAULTS[1:])]
)
def test_gateway_stays_after_a_fault_of_the_leader(fault: LeaderFault) -> None:
    async def story(bench: RouterBench) -> None:
        await bench.begin_routed()
        old = bench.leader
        recover = fault(bench, old)
        try:
            await bench.stays_reachable(30)
            assert (bench.leader is old, bench.state, bench.moves) == (False, OvnState.SERVING, [])
        finally:
            recover()  # A frozen replica cannot stop.

    run(story, replicas=2)


def test_gateway_that_a_user_chose_stays_while_nodes_have_not_taken_that_in() -> None:
    """Until then the database has the gateway before, which looks like a takeover."""

    async def story(bench: RouterBench) -> None:
        await bench.begin_routed()
        for node in bench.cluster.nodes.values():
            node.ovn.deafen()
        await bench.make_gateway(bench.first)
        await asyncio.sleep(TAKEOVER_LIMIT_S + 3)
        for node in bench.cluster.nodes.values():
            node.ovn.mend()
        await bench.settled(5)
        assert bench.moves == bench.carriers == [bench.first.name]

    run(story)


@pytest.mark.parametrize("what", ["machines", pytest.param("controllers", marks=pytest.mark.long)])
def test_gateway_stays_while_no_node_reaches_the_leader(what: str) -> None:
    async def story(bench: RouterBench) -> None:
        await bench.begin_routed()
        nodes = sorted(bench.cluster.nodes.values(), key=lambda node: node is bench.third)
        for node in nodes:
            node.ovn.deafen()
        if what == "machines":
            cut_off(bench, bench.cluster.nodes, bench.cluster.replicas)
            await bench.stays_reachable(GIVEN_UP_S + DOUBT_LIMIT_S)
        else:
            await bench.until(lambda: bench.record(bench.third).ovn_behind_since is not None)
        bench.cluster.network.heal_all()
        for node in nodes:
            node.ovn.mend()
            await bench.stays_reachable(1)
        await bench.stays_reachable(DOUBT_LIMIT_S)
        assert bench.moves == []

    run(story, nodes=4)


def test_gateway_that_alone_does_not_reach_the_leader_is_replaced() -> None:
    async def story(bench: RouterBench) -> None:
        await bench.begin_routed()
        cut_off(bench, [bench.third.name], bench.cluster.replicas)
        await bench.until(lambda: bench.third.name not in bench.gateways, GIVEN_UP_S)

    run(story)


@pytest.mark.parametrize("how", ["removed", "revoked"])
def test_node_that_has_left_is_no_gateway(how: str) -> None:
    async def story(bench: RouterBench) -> None:
        await bench.begin_routed()
        if how == "removed":
            await remove_node(bench.cluster.context(), ADMIN, bench.third.name)
        else:
            await revoke(bench.cluster.context(), ADMIN, bench.third.name, RevokeOrder())
        await asyncio.sleep(2)
        assert sorted(bench.gateways) == [bench.first.name, bench.second.name]
        await bench.stays_reachable(2)

    run(story)


async def drain_notes(bench: RouterBench, name: str) -> str:
    return " ".join((await plan_drain(bench.cluster.context(), ADMIN, name, DrainOrder())).notes)


def test_drain_moves_the_gateway_before_any_vm() -> None:
    async def story(bench: RouterBench) -> None:
        await bench.begin_routed()
        await bench.make_gateway(bench.first)
        assert "(edge) moves first" in await drain_notes(bench, bench.first.name)
        assert await drain_notes(bench, bench.second.name) == ""
        seen = set()

        def note() -> None:
            seen.add((bench.first.name in bench.gateways, bool(bench.vm("a").status.migration)))

        bench.hooks.append(note)
        order = DrainOrder()
        await bench.succeeds(drain_node(bench.cluster.context(), ADMIN, bench.first.name, order))
        await bench.settled(5)
        assert seen == {(True, False), (False, False), (False, True)}
        assert bench.reached() == ["a"]

    run(story)


def test_drained_node_no_longer_stands_by() -> None:
    async def story(bench: RouterBench) -> None:
        await bench.begin_routed()
        await bench.make_gateway(bench.first)
        order = DrainOrder()
        await bench.succeeds(drain_node(bench.cluster.context(), ADMIN, bench.third.name, order))
        assert bench.gateways == [bench.first.name, bench.second.name]

    run(story)


@pytest.mark.parametrize("other", ["none", "cordoned"])
def test_drain_of_the_only_gateway_does_what_its_plan_says(other: str) -> None:
    async def story(bench: RouterBench) -> None:
        await bench.begin_routed()
        context, only = bench.cluster.context(), bench.third.name
        bench.first.ovn.pull_uplink()
        bench.second.ovn.pull_uplink()
        await bench.until(lambda: bench.gateways == [only], 10)
        if other == "cordoned":
            await set_cordon(context, ADMIN, bench.second.name, CordonOrder(), cordoned=True)
            bench.second.ovn.mend()
            await asyncio.sleep(5)
        planned = await drain_notes(bench, only)
        ended = await bench.ended(await drain_node(context, ADMIN, only, DrainOrder()))
        await asyncio.sleep(2)
        if other == "none":
            assert "the only gateway of 1 router (edge)" in planned
            assert ended.notes == (f"{only} is still the gateway of 1 router (edge)",)
        else:
            assert ("(edge) moves first" in planned, ended.notes) == (True, ())
        assert bench.gateways == [only if other == "none" else bench.second.name]
        assert bench.reached() == ["a"]

    run(story)


def test_leader_with_a_newer_ovn_does_not_cut_off_the_only_gateway() -> None:
    async def story(bench: RouterBench) -> None:
        await bench.begin_routed()
        for node in (bench.first, bench.second):
            node.ovn.pull_uplink()
            node.ovn.install(DEBIAN_13)
        await bench.until(lambda: bench.gateways == [bench.third.name], 10)
        bench.leader.ovn.installed = DEBIAN_13
        bench.leader.ovn.kill()
        await bench.until(lambda: bench.state is OvnState.TOO_NEW, 10)

        bench.second.ovn.mend()
        await bench.until(lambda: bench.carriers == [bench.second.name], 15)
        assert bench.reached() == ["a"]

    run(story)


def test_router_works_throughout_a_restore_of_the_control_plane() -> None:
    async def story(bench: RouterBench) -> None:
        await bench.begin_routed()
        disaster = Disaster(bench)
        backup = await disaster.back_up()
        await disaster.strike(backup)
        await bench.stays_reachable(25)
        assert (bench.state, bench.gateways[0]) == (OvnState.SERVING, bench.third.name)
        await bench.settled(5)

    run(story)


def test_router_closes_all_replicas_from_the_start_and_while_they_are_down(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    addresses = {"replica-1": "192.0.2.101", "replica-2": "192.0.2.102"}

    def local(_: NoHostLookup) -> tuple[str, ...]:
        process = current()
        assert process is not None
        return (addresses[process.host],)

    async def stays_closed(bench: RouterBench, duration_s: float) -> None:
        wanted = {*addresses.values(), *(node.address for node in bench.cluster.ovn.nodes.values())}
        for _ in range(int(duration_s * 10)):
            for node in bench.cluster.ovn.nodes.values():
                machines = node.flows.wiring.policy.get(MACHINES)
                closed = machines.addresses if isinstance(machines, Machines) else ()
                assert not node.flows.outer or wanted == set(closed)
            await asyncio.sleep(0.1)
        assert bench.carriers

    async def story(bench: RouterBench) -> None:
        await bench.begin()
        await bench.add_router()
        await stays_closed(bench, 7)
        (follower,) = set(bench.cluster.replicas.values()) - {bench.leader}
        follower.crash()
        await stays_closed(bench, 20)
        assert len(bench.cluster.context().replicas()) == 1
        follower.start()
        await stays_closed(bench, 7)

    monkeypatch.setattr(NoHostLookup, "local", local)
    run(story, replicas=2)


def test_router_closes_storage_and_subnets_that_are_added_later() -> None:
    async def comes_to_close(bench: RouterBench, address: str) -> None:
        def closes() -> bool:
            policy = bench.cluster.ovn.nodes[bench.third.name].flows.wiring.policy
            routers = (item for item in policy.values() if isinstance(item, LogicalRouter))
            machines = policy[MACHINES]
            assert isinstance(machines, Machines)
            return address in machines.addresses or any(
                router.outer and address in router.outer.closed for router in routers
            )

        await bench.until(closes, 70)

    async def story(bench: RouterBench) -> None:
        await bench.begin_routed()
        ceph = NewCephSource(monitors=("192.0.2.201:3300",), pool="vms")
        await create_pool(bench.cluster.context(), ADMIN, NewPool(name="rbd", ceph=ceph, key=KEY))
        await comes_to_close(bench, "192.0.2.201")

        state = bench.third.state
        mounted = tuple(replace(pool, servers=("192.0.2.202",)) for pool in state.facts.pools)
        state.facts = replace(state.facts, pools=mounted)
        await comes_to_close(bench, "192.0.2.202")

        patch = NetworkPatch(closed=("192.0.2.208/28",))
        await change_network(bench.cluster.context(), ADMIN, PUBLIC.name, patch)
        await comes_to_close(bench, "192.0.2.208/28")

    run(story)

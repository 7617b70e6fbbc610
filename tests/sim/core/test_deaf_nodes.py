"""Nodes whose libvirt does not answer, or starts no guests: they get nothing new, and come back."""

from __future__ import annotations

import asyncio

from controlplane.services.node.nodes import get_node
from controlplane.services.schemas.views import OperationView
from controlplane.services.vm.vms import act_on_vm, get_vm
from shared.derived.states import VmAction
from shared.model import NodeState, OperationState
from shared.parts.node_faults import NodeFaultKind
from tests.sim.bench import ADMIN, Bench, run
from tests.sim.faults.processes import start_replica
from tests.worlds.sim.drain import home_of


async def faults_of(bench: Bench, name: str) -> list[NodeFaultKind]:
    node = await get_node(bench.cluster.context(), ADMIN, name)
    assert node.state is NodeState.READY, "its agent is connected"
    return [fault.kind for fault in node.faults]


def test_a_deaf_node_is_told_from_a_dead_one_also_by_a_new_leader() -> None:
    async def story(bench: Bench) -> None:
        await bench.start()
        home = await home_of(bench)
        libvirtd = bench.cluster.nodes[home].libvirtd
        libvirtd.go_away()
        await asyncio.sleep(30)
        assert await faults_of(bench, home) == [NodeFaultKind.LIBVIRT_SILENT]
        for replica in bench.cluster.replicas.values():
            replica.crash()
            start_replica(replica)
        await bench.cluster.until_ready()
        await asyncio.sleep(60)
        assert await faults_of(bench, home) == [NodeFaultKind.LIBVIRT_SILENT]

        context = bench.cluster.context()
        assert (await get_vm(context, ADMIN, "web-1")).status.node_silent_since is not None
        stop = await act_on_vm(context, ADMIN, "web-1", VmAction.STOP)
        waiting: OperationView = await bench.ended(stop, 10)
        assert waiting.state is OperationState.RUNNING
        assert f"libvirt on node {home} has not responded since" in waiting.waits
        libvirtd.come_back()
        ended = await bench.ended(stop)
        assert (ended.state, ended.waits) == (OperationState.SUCCEEDED, "")
        await asyncio.sleep(5)
        assert await faults_of(bench, home) == []
        await bench.settled()

    run(story)


def test_a_node_that_starts_no_guests_gets_none_until_it_does_again() -> None:
    async def story(bench: Bench) -> None:
        await bench.start()
        home = await home_of(bench)
        node = bench.cluster.nodes[home]
        node.libvirtd.refuses_guests = True
        vm = next(iter(bench.judge.replay.vms.values()))
        node.state.guest_crashes(vm.domain_name)
        await asyncio.sleep(20)
        assert await faults_of(bench, home) == [NodeFaultKind.STARTS_NO_GUESTS]
        node.libvirtd.refuses_guests = False
        await asyncio.sleep(60)
        assert await faults_of(bench, home) == []
        await bench.settled(400)

    run(story)

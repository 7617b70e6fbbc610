"""Nodes that die in a calm cluster: the time until their VMs run again, and what follows a lie."""

from __future__ import annotations

import asyncio

import pytest

from controlplane.services.node.nodes import get_node
from shared.derived.vm_properties import PLACED, condition
from shared.model import DiskSpec
from tests.sim.bench import ADMIN, Bench, run
from tests.sim.components.node import SHARED_POOL
from tests.worlds.sim.node_loss import RESTART_LIMIT_S, SHARED, confirm, lose, node_of, until_silent

# From the end of a partition until a node that was said to be off has raised the alarm.
ALARM_LIMIT_S = 20.0


def test_a_lost_vm_runs_elsewhere_and_its_old_node_is_swept() -> None:
    async def story(bench: Bench) -> None:
        vm_id = await bench.start(disks=SHARED)
        old = node_of(bench)
        await lose(bench, old)
        await bench.until(
            lambda: any(vm_id in each.found().running for each in bench.cluster.nodes.values()),
            RESTART_LIMIT_S,
        )
        assert bench.places()["web-1"] != old.name
        old.boot()
        await bench.settled()
        assert not old.found().defined

    run(story)


def test_a_vm_with_a_local_disk_waits_for_its_node_and_keeps_its_disk() -> None:
    async def story(bench: Bench) -> None:
        vm_id = await bench.start(disks=(DiskSpec(name="root", size_gib=1),))
        old = node_of(bench)
        await lose(bench, old)
        await asyncio.sleep(60)
        placed = condition(bench.judge.replay.vms[vm_id], PLACED)
        assert placed is not None
        assert "its disk root is only on that node" in placed.message
        old.boot()
        await bench.settled()
        assert bench.places()["web-1"] == old.name
        assert vm_id in old.found().running

    run(story)


def test_a_guest_that_ran_unheard_keeps_its_local_disk() -> None:
    """Its node was cut off between the start permit and the first report, and served users."""

    async def story(bench: Bench) -> None:
        await bench.cluster.start()
        await bench.cluster.until_ready()
        operation = await bench.begin_making(disks=(DiskSpec(name="root", size_gib=1),))
        vm_id, vms = operation.target, bench.judge.replay.vms
        await bench.until(lambda: vm_id in vms and vms[vm_id].status.generation > 0, look_s=0.0001)
        old = node_of(bench)
        for replica in bench.cluster.replicas:
            bench.cluster.network.cut(old.name, replica)
        await bench.until(lambda: vm_id in old.found().running)
        assert vms[vm_id].status.has_run is not True
        old.lose_power()
        await until_silent(bench, old)
        await confirm(bench, old)
        await asyncio.sleep(60)
        assert bench.places()["web-1"] == old.name
        for replica in bench.cluster.replicas:
            bench.cluster.network.heal(old.name, replica)
        old.boot()
        await bench.until(lambda: vm_id in old.found().running)

    run(story)


def test_vm_of_a_silent_node_is_not_restarted_without_a_confirmation() -> None:
    async def story(bench: Bench) -> None:
        await bench.start(disks=SHARED)
        old = node_of(bench)
        old.lose_power()
        await asyncio.sleep(600)
        assert bench.places()["web-1"] == old.name

    run(story)


@pytest.mark.parametrize("pool", ["default", SHARED_POOL])
def test_a_node_that_was_said_to_be_off_by_mistake_raises_an_alarm(pool: str) -> None:
    """Its guests that run elsewhere meanwhile end there; the others are taken back as running."""

    async def story(bench: Bench) -> None:
        vm_id = await bench.start(disks=(DiskSpec(name="root", size_gib=1, pool=pool),))
        old = node_of(bench)
        replicas = list(bench.cluster.replicas)
        links = [*((old.name, each) for each in replicas), *((each, old.name) for each in replicas)]
        for link in links:
            bench.cluster.network.cut(*link)
        await until_silent(bench, old)
        await confirm(bench, old)
        await asyncio.sleep(60)
        assert vm_id in old.found().running
        for link in links:
            bench.cluster.network.heal(*link)
        nodes = bench.judge.replay.nodes
        await bench.until(lambda: any(node.hands_off for node in nodes.values()), ALARM_LIMIT_S)
        await bench.settled()
        runners = [each for each in bench.cluster.nodes.values() if vm_id in each.found().running]
        assert len(runners) == 1
        assert (runners[0] is old) == (pool == "default")
        view = await get_node(bench.cluster.context(), ADMIN, old.name)
        assert "another machine may have been powered off" in view.cordon_reason

    run(story)


def test_pending_cleanup_blocks_a_start_until_its_lost_node_is_confirmed_off() -> None:
    """A migration has ended, and its old node is lost before it has removed the old domain."""

    async def story(bench: Bench) -> None:
        vm_id = await bench.start(disks=SHARED)
        old = node_of(bench)
        operation = await bench.migrate()
        await bench.until(lambda: bench.places()["web-1"] != old.name, look_s=0.001)
        old.lose_power()
        await bench.ended(operation, 300)
        new = node_of(bench)
        (domain,) = new.state.domains
        new.state.guest_crashes(domain)
        await asyncio.sleep(60)
        assert vm_id not in new.found().running
        await confirm(bench, old)
        await bench.until(lambda: vm_id in new.found().running, RESTART_LIMIT_S)

    run(story)

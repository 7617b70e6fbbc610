"""Tests an adoption during which agents and replicas die: the guest runs on."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from controlplane.services.schemas.requests import AdoptOrder
from controlplane.services.vm.adoption import adopt_domain, release_vm
from controlplane.services.vm.displaced import LocateOrder, locate_vm
from shared.derived.states import vm_phase
from shared.model import ObservedPower, OperationState, VmPhase
from shared.parts.adoption import AdoptionStage
from tests.sim.bench import ADMIN, Bench, run
from tests.sim.components.node import SimNode
from tests.sim.observers.events import DeleteAsked

PET = "pet"
UUID = "0f0f0f0f-1111-4222-8333-444444444444"


async def home(bench: Bench) -> SimNode:
    """Return a node with a guest that NovaCron does not know."""
    await bench.cluster.start()
    await bench.cluster.until_ready()
    node = next(iter(bench.cluster.nodes.values()))
    node.state.add_foreign(PET, UUID)
    return node


async def managed(bench: Bench, node: SimNode) -> None:
    order = AdoptOrder(domain=PET, manage=True)
    operation = await adopt_domain(bench.cluster.context(), ADMIN, node.name, order)
    ended = await bench.ended(operation)
    assert ended.state is OperationState.SUCCEEDED, ended.error


async def agent_dies(bench: Bench, node: SimNode) -> None:
    node.crash_agent()
    await asyncio.sleep(1.0)
    node.start_agent()


async def leader_dies(bench: Bench, node: SimNode) -> None:
    (replica,) = bench.cluster.replicas.values()
    replica.crash()
    replica.start()
    await bench.cluster.until_ready()


async def libvirtd_is_away(bench: Bench, node: SimNode) -> None:
    node.libvirtd.go_away()
    await asyncio.sleep(2.0)
    node.libvirtd.come_back()


@pytest.mark.parametrize("after_s", [0.0, 0.005, 0.02, 0.05])
@pytest.mark.parametrize("trouble", [agent_dies, leader_dies, libvirtd_is_away])
def test_a_guest_is_marked_whatever_dies_meanwhile_and_runs_on(
    trouble: Callable[[Bench, SimNode], Awaitable[None]], after_s: float
) -> None:
    async def story(bench: Bench) -> None:
        node = await home(bench)
        guest = node.state.domains[PET]
        order = AdoptOrder(domain=PET, manage=True)
        operation = await adopt_domain(bench.cluster.context(), ADMIN, node.name, order)
        await asyncio.sleep(after_s)
        await trouble(bench, node)
        ended = await bench.ended(operation)
        assert ended.state is OperationState.SUCCEEDED, ended.error
        await bench.settled()
        (vm,) = bench.judge.replay.vms.values()
        assert vm.adoption is not None
        assert (vm.adoption.stage, vm_phase(vm)) == (AdoptionStage.MANAGED, VmPhase.RUNNING)
        assert (node.state.domains[PET], guest.power) == (guest, ObservedPower.RUNNING)

    run(story)


def test_managed_vm_restarts_after_a_crash_or_power_loss_and_can_migrate() -> None:
    async def story(bench: Bench) -> None:
        node = await home(bench)
        await managed(bench, node)
        node.state.guest_crashes(PET)
        (vm_id,) = bench.judge.replay.vms
        await bench.until(lambda: bench.judge.replay.vms[vm_id].status.generation == 2)
        await bench.settled()
        node.lose_power()
        node.boot()
        await bench.settled()
        assert vm_phase(bench.judge.replay.vms[vm_id]) is VmPhase.RUNNING
        ended = await bench.ended(await bench.migrate(PET))
        assert ended.state is OperationState.SUCCEEDED, ended.error
        assert PET not in node.state.domains
        await bench.settled()

    run(story)


@pytest.mark.parametrize("after_s", [0.0, 0.005, 0.05])
@pytest.mark.parametrize("trouble", [agent_dies, leader_dies, libvirtd_is_away])
def test_a_domain_that_was_undefined_outlives_its_guest_whatever_dies_meanwhile(
    trouble: Callable[[Bench, SimNode], Awaitable[None]], after_s: float
) -> None:
    async def story(bench: Bench) -> None:
        node = await home(bench)
        await managed(bench, node)
        await bench.settled()
        node.state.undefine(PET)
        await asyncio.sleep(after_s)
        await trouble(bench, node)
        await bench.until(lambda: not node.state.domains[PET].undefined)
        node.state.guest_crashes(PET)
        (vm_id,) = bench.judge.replay.vms
        await bench.until(lambda: bench.judge.replay.vms[vm_id].status.generation == 2)
        await bench.settled()
        assert vm_phase(bench.judge.replay.vms[vm_id]) is VmPhase.RUNNING

    run(story)


@pytest.mark.parametrize("after_s", [0.0, 0.1, 0.5, 1.0, 2.0])
def test_a_domain_that_was_undefined_during_its_migration_does_not_come_back(
    after_s: float,
) -> None:
    async def story(bench: Bench) -> None:
        node = await home(bench)
        await managed(bench, node)
        operation = await bench.migrate(PET)
        await asyncio.sleep(after_s)
        if PET in node.state.domains:
            node.state.undefine(PET)
        ended = await bench.ended(operation)
        assert ended.state is OperationState.SUCCEEDED, ended.error
        await bench.settled()
        await asyncio.sleep(100)
        assert PET not in node.state.domains

    run(story)


def test_a_release_waits_for_a_node_that_is_away_and_leaves_the_guest() -> None:
    async def story(bench: Bench) -> None:
        node = await home(bench)
        await managed(bench, node)
        node.crash_agent()
        (vm_id,) = bench.judge.replay.vms
        bench.judge.take(DeleteAsked(vm_id))
        operation = await release_vm(bench.cluster.context(), ADMIN, PET)
        await asyncio.sleep(5.0)
        assert bench.judge.replay.vms
        node.start_agent()
        assert (await bench.ended(operation)).state is OperationState.SUCCEEDED
        guest = node.state.domains[PET]
        assert (guest.vm_id, guest.power) == (None, ObservedPower.RUNNING)
        assert not bench.judge.replay.vms

    run(story)


@pytest.mark.parametrize(
    ("is_migrated", "is_gone", "has_moved"),
    [(True, True, False), (True, False, True), (False, True, False), (False, False, True)],
)
def test_after_a_reboot_the_log_tells_a_migration_by_virsh_from_a_crash(
    is_migrated: bool, is_gone: bool, has_moved: bool
) -> None:
    async def story(bench: Bench) -> None:
        node = await home(bench)
        await managed(bench, node)
        await bench.settled()
        if has_moved:
            await bench.ended(await bench.migrate(PET))
            await asyncio.sleep(5)
            node = bench.cluster.nodes[bench.places()[PET]]
        generation = node.state.domains[PET].generation
        node.crash_agent()
        if is_migrated:
            node.state.migrate_by_hand(PET, None, undefine=is_gone)
        elif is_gone:
            node.state.undefine(PET)
        node.lose_power()
        node.boot()
        await asyncio.sleep(45)
        (vm,) = bench.judge.replay.vms.values()
        is_held = vm_phase(vm) is VmPhase.UNKNOWN
        assert (is_held, vm.status.generation == generation) == (is_migrated, is_migrated)
        if is_migrated and not is_gone:
            await locate_vm(bench.cluster.context(), ADMIN, PET, LocateOrder(node=node.name))
            await asyncio.sleep(5)
            await agent_dies(bench, node)
            await asyncio.sleep(45)
            assert vm_phase(bench.judge.replay.vms[vm.id]) is VmPhase.STOPPED

    run(story)

"""VMs that must run together leave a node together, in the simulated cluster, or not at all."""

from __future__ import annotations

import asyncio

from controlplane.commands.vm.vm_patch import SpecPatch, VmPatch
from controlplane.services.schemas.requests import MigrateOrder
from controlplane.services.vm.migrations import migrate_vm, plan_migration
from controlplane.services.vm.vms import change_vm
from shared.errors import HypervisorError
from shared.model import OperationState, Power
from shared.parts.spec_parts import GroupRule, PlacementSpec
from shared.records.spec_patch import PlacementPatch
from tests.sim.bench import ADMIN, Bench, run
from tests.worlds.sim.drain import begin, home_of, replace_call

PAIR = PlacementSpec(affinity=(GroupRule(group="p"),))
JOINED = VmPatch(spec=SpecPatch(placement=PlacementPatch(affinity=(GroupRule(group="p"),))))
WITH_GROUP = MigrateOrder(with_group=True)


async def start_group(bench: Bench, *names: str) -> str:
    """Run VMs that must be together, web-1 among them, and return the name of their node."""
    await bench.start(placement=PAIR)
    home = await home_of(bench)
    for name in names:
        await bench.create_on(home, name, (), Power.RUNNING)
        await change_vm(bench.cluster.context(), ADMIN, name, JOINED)
    return home


def test_a_drain_moves_a_group_to_one_node() -> None:
    async def story(bench: Bench) -> None:
        home = await start_group(bench, "web-2", "web-3")
        ended = await (await begin(bench, home)).ended()
        assert ended.state is OperationState.SUCCEEDED, ended.error
        places = set(bench.places().values())
        assert len(places) == 1
        assert home not in places
        await bench.settled()

    run(story, nodes=3)


def test_companions_get_the_options_for_busy_guests() -> None:
    async def story(bench: Bench) -> None:
        home = await start_group(bench, "web-2")
        for domain in bench.cluster.nodes[home].state.domains.values():
            domain.needs_pause_ms = 500
        order = MigrateOrder(with_group=True, auto_converge=True)
        await migrate_vm(bench.cluster.context(), ADMIN, "web-1", order)
        await bench.until(lambda: home not in bench.places().values(), 100)

    run(story, kvm=True)


def test_a_vm_that_cannot_migrate_keeps_its_group_before_anything_moves() -> None:
    async def story(bench: Bench) -> None:
        home = await start_group(bench, "web-2")
        # Another tool has left a domain of its name on both of the other nodes.
        vm = next(each for each in bench.judge.replay.vms.values() if each.name == "web-2")
        for name, node in bench.cluster.nodes.items():
            if name != home:
                node.state.add_foreign(vm.domain_name, "somebody-elses")
        context = bench.cluster.context()
        ended = await bench.ended(await migrate_vm(context, ADMIN, "web-1", WITH_GROUP), 300)
        assert ended.error is not None
        assert "web-2" in ended.error.detail
        await bench.settled()
        plan = await plan_migration(context, ADMIN, "web-1", WITH_GROUP)
        assert [each.vm_name for each in plan.vms if each.reasons] == ["web-2"]
        drained = await (await begin(bench, home)).ended()
        assert drained.state is OperationState.FAILED
        assert set(bench.places().values()) == {home}

    run(story, nodes=3)


def test_a_group_that_a_cancelled_drain_left_apart_comes_together_again() -> None:
    async def story(bench: Bench) -> None:
        home = await start_group(bench, "web-2")
        context = bench.cluster.context()

        async def refuse(*args: object, **options: object) -> None:
            raise HypervisorError("the guest does not converge")

        async def hold_second(name: str, generation: int, outgoing: object) -> None:
            if name == second.domain_name:
                await asyncio.sleep(5)
                await refuse()
            await migrate(name, generation, outgoing)

        second = next(each for each in bench.judge.replay.vms.values() if each.name == "web-2")
        migrate = bench.cluster.nodes[home].libvirtd._driver.migrate
        repair = replace_call(bench.cluster.nodes[home], "migrate", hold_second)
        drain = await begin(bench, home)
        await bench.until(lambda: bench.places()["web-1"] != home)
        await drain.cancel()
        assert bench.places()["web-2"] == home
        # It crashes, and starts again where it is.
        bench.cluster.nodes[home].state.guest_crashes(second.domain_name)
        await bench.settled()
        repair()
        moved = await bench.ended(await migrate_vm(context, ADMIN, "web-2", WITH_GROUP))
        assert moved.state is OperationState.SUCCEEDED, moved.error
        assert len(set(bench.places().values())) == 1
        await bench.settled()

    run(story, nodes=3)


def test_a_group_moves_on_request_and_a_vm_of_it_alone_does_not() -> None:
    async def story(bench: Bench) -> None:
        home = await start_group(bench, "web-2")
        context = bench.cluster.context()
        alone = await bench.ended(await bench.migrate())
        assert alone.error is not None
        assert "novacron vm migrate web-1 --with-group" in alone.error.detail
        await bench.ended(await migrate_vm(context, ADMIN, "web-1", WITH_GROUP))
        await bench.until(lambda: not bench.on_the_move() and home not in bench.places().values())
        assert len(set(bench.places().values())) == 1
        await bench.settled()

    run(story, nodes=3)

"""A next size in the simulated cluster: a guest always has the size that its record names."""

from __future__ import annotations

import asyncio
from typing import Any

from agent.simulated.driver import SimulatedDriver
from controlplane.commands.vm.next_size import NextSizePatch
from controlplane.commands.vm.vm_patch import VmPatch
from controlplane.services.vm.vms import act_on_vm, change_vm, get_vm
from shared.derived.states import VmAction
from shared.errors import HypervisorError
from shared.model import OperationState
from shared.parts.next_size import Postponed
from tests.sim.bench import ADMIN, Bench, run
from tests.sim.disaster import Disaster
from tests.worlds.sim.drain import replace_call
from tests.worlds.sim.late_start import held_up_once
from tests.worlds.sim.node_loss import SHARED, lose, node_of

OLD_MIB, NEW_MIB = 512, 768


async def ask_for_more(bench: Bench) -> None:
    patch = VmPatch(next_size=NextSizePatch(memory_mib=NEW_MIB))
    await change_vm(bench.cluster.context(), ADMIN, "web-1", patch)


async def act(bench: Bench, *actions: VmAction) -> None:
    for action in actions:
        ended = await bench.ended(await act_on_vm(bench.cluster.context(), ADMIN, "web-1", action))
        assert ended.state is OperationState.SUCCEEDED, ended.error


async def check_size(bench: Bench, memory_mib: int, postponed: Postponed | None = None) -> None:
    """Check that guest and record have a size, and that the new one waits if it is the old one."""
    await bench.settled()
    seen = await get_vm(bench.cluster.context(), ADMIN, "web-1")
    domain = node_of(bench).state.domains[seen.domain_name]
    assert domain.is_active()
    assert domain.spec is not None
    assert (domain.spec.memory_mib, seen.spec.memory_mib) == (memory_mib, memory_mib)
    assert all(each.status for each in seen.status.conditions), "nothing counts as drift"
    waits = (
        None if seen.next_size is None else (seen.next_size.memory_mib, seen.next_size.postponed)
    )
    assert waits == (None if memory_mib == NEW_MIB else (NEW_MIB, postponed))


def test_a_migration_keeps_the_size_and_the_next_start_changes_it() -> None:
    async def story(bench: Bench) -> None:
        await bench.start(disks=SHARED)
        await ask_for_more(bench)
        assert (await bench.ended(await bench.migrate())).state is OperationState.SUCCEEDED
        await check_size(bench, OLD_MIB)
        await act(bench, VmAction.STOP, VmAction.START)
        await check_size(bench, NEW_MIB)

    run(story)


def test_a_guest_that_cannot_start_with_the_new_size_runs_as_it_was() -> None:
    async def story(bench: Bench) -> None:
        await bench.start()
        node = node_of(bench)

        async def start(name: str, generation: int) -> None:
            spec = node.state.domains[name].spec
            if spec is not None and spec.memory_mib == NEW_MIB:
                raise HypervisorError("cannot allocate memory")
            await SimulatedDriver.start(driver, name, generation)

        driver: Any = node.libvirtd._driver
        mend = replace_call(node, "start", start)
        await ask_for_more(bench)
        await act(bench, VmAction.STOP, VmAction.START)
        await check_size(bench, OLD_MIB, Postponed.START_FAILED)
        mend()
        await act(bench, VmAction.STOP, VmAction.START)
        await check_size(bench, NEW_MIB)

    run(story)


def test_a_vm_of_a_lost_node_starts_elsewhere_as_it_was() -> None:
    async def story(bench: Bench) -> None:
        vm_id = await bench.start(disks=SHARED)
        old = node_of(bench)
        await ask_for_more(bench)
        await lose(bench, old)
        await bench.until(lambda: vm_id in node_of(bench).found().running)
        old.boot()
        await check_size(bench, OLD_MIB, Postponed.NO_ROOM)

    run(story)


def test_a_restored_record_gets_the_size_that_its_guest_has_got_since() -> None:
    async def story(bench: Bench) -> None:
        disaster = Disaster(bench)
        await bench.start()
        await ask_for_more(bench)
        backup = await disaster.back_up()
        await act(bench, VmAction.STOP, VmAction.START)
        await disaster.strike(backup)
        await disaster.until_recovered()
        await check_size(bench, NEW_MIB)

    run(story)


def test_a_start_that_outlives_its_agent_has_the_recorded_size() -> None:
    async def story(bench: Bench) -> None:
        await bench.start()
        node = node_of(bench)
        await act(bench, VmAction.STOP)
        await ask_for_more(bench)
        begun = held_up_once(node.libvirtd, hold_s)
        await act_on_vm(bench.cluster.context(), ADMIN, "web-1", VmAction.START)
        await begun.wait()
        await asyncio.sleep(0.5)
        node.crash_agent()
        node.start_agent()
        await asyncio.sleep(30)
        await check_size(bench, NEW_MIB)

    for hold_s in (0.6, 1.2, 10.0):  # noqa: B007 - the story reads it
        run(story, nodes=1)

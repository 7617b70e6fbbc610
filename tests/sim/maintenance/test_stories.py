"""Rolling updates of three nodes: their guests, their commands, and what stops a run."""

from __future__ import annotations

import asyncio
from datetime import timedelta

import pytest
from msgspec.structs import replace

from controlplane.commands.expiry import ExpiryOrder
from controlplane.services.schemas.requests import NewVm
from controlplane.services.vm.vms import act_on_vm, create_vm
from shared.derived.states import VmAction
from shared.model import BootSpec, Power, VmSpec
from shared.parts.cluster.maintenance import UpdateStage
from shared.parts.spec_parts import PlacementSpec
from shared.records.maintenance import NodeOutcome, RunState
from tests.sim.bench import ADMIN
from tests.sim.components.node import SHARED_POOL
from tests.sim.maintenance.bench import LIMIT_S, NODES, ONE, THREE, TWO, RollBench, play
from tests.sim.maintenance.updates import Script

UPDATED, PENDING = NodeOutcome.UPDATED, NodeOutcome.PENDING
NOT_EVACUATED = NodeOutcome.NOT_EVACUATED
long = pytest.mark.long


def label_nodes(bench: RollBench) -> None:
    for node in bench.cluster.nodes.values():
        node.labels = {"host": node.name}


async def pin(bench: RollBench, name: str, node: str, cmdline: str = "", **more: object) -> None:
    boot = BootSpec(kernel="tiny-kernel", cmdline=cmdline)
    placement = PlacementSpec(node_labels={"host": node})
    spec = VmSpec(vcpus=1, memory_mib=256, boot=boot, placement=placement)
    new = replace(NewVm(name=name, spec=spec), **more)
    await bench.ended(await create_vm(bench.cluster.context(), ADMIN, new))


def test_each_node_is_updated_while_its_guests_run_elsewhere_or_wait() -> None:
    async def story(bench: RollBench) -> None:
        await bench.create_on(ONE, "stopped", ("default",), Power.STOPPED)
        await bench.roll(has_check=True)
        await bench.reaches(UpdateStage.UPDATING)
        assert bench.runner("shared") in (TWO, THREE)
        assert bench.runner("local") is None
        assert bench.vm("local").spec.power is Power.RUNNING
        await act_on_vm(bench.cluster.context(), ADMIN, "stopped", VmAction.START)
        await bench.ends()
        assert bench.outcomes() == [UPDATED] * 3
        assert bench.updates.begun == list(NODES)
        assert [name for name, _ in bench.terminal.checks] == sorted(NODES * 3)
        assert bench.runner("local") == bench.runner("stopped") == ONE
        assert bench.count("vm.stopping_for_maintenance") == 1
        assert not bench.run.nodes[0].powered_off
        assert bench.closed_nodes() == []

    play(story)


@long
def test_run_records_downtime_and_a_guest_that_was_powered_off() -> None:
    async def story(bench: RollBench) -> None:
        for domain in bench.cluster.nodes[ONE].state.domains.values():
            if domain.vm_id == bench.vm("local").id:
                domain._end_soon = lambda outcome: None
        await bench.roll(ONE, auto_converge=True, deadline_s=10)
        await bench.ends()
        (entry,) = bench.run.nodes
        assert entry.downtime_ms is not None
        assert "local" in entry.powered_off

    play(story)


@long
def test_person_updates_a_node_and_uncordons_it() -> None:
    async def story(bench: RollBench) -> None:
        await bench.roll(ONE, has_command=False)
        await bench.reaches(UpdateStage.UPDATING)
        bench.updates.reboot(bench.cluster.nodes[ONE])
        await asyncio.sleep(2 * LIMIT_S)
        assert bench.runner("local") is None
        await bench.cordon(ONE, cordoned=False)
        await bench.ends()
        assert (bench.runner("local"), bench.closed_nodes()) == (ONE, [])

    play(story)


@long
@pytest.mark.parametrize("script", [Script.LATE, Script.TWICE, Script.LONG])
def test_node_returns_only_after_its_command_and_its_reboot(script: Script) -> None:
    async def story(bench: RollBench) -> None:
        bench.updates.script = lambda _: script
        await bench.roll(ONE)
        await bench.sees(lambda: not bench.run.is_active)
        assert bench.node().boot_id == f"boot-{ONE}-{3 if script is Script.TWICE else 2}"
        await bench.ends()

    play(story)


@long
@pytest.mark.parametrize(
    ("script", "why"), [(Script.NEVER, "has not rebooted"), (Script.FAILS, "exit status 1")]
)
def test_failed_update_stops_the_run_until_it_is_repeated(script: Script, why: str) -> None:
    async def story(bench: RollBench) -> None:
        bench.updates.script = lambda _: script
        await bench.roll(ONE, TWO)
        await bench.reaches(UpdateStage.FAILED)
        await asyncio.sleep(LIMIT_S)
        assert bench.run.state is RunState.STOPPED
        assert why in bench.run.reason
        assert (bench.closed_nodes(), bench.runner("local")) == ([ONE], None)
        bench.updates.script = lambda _: Script.REBOOTS
        await bench.terminal.leave()
        await bench.resume(repeat=(ONE,))
        await bench.ends()
        assert bench.updates.begun == [ONE, ONE, TWO]
        assert bench.closed_nodes() == []

    play(story)


@long
def test_update_without_a_reboot_needs_no_new_boot() -> None:
    async def story(bench: RollBench) -> None:
        bench.updates.script = lambda _: Script.NEVER
        await bench.roll(reboots=False, at_once=2)
        await bench.sees(lambda: len(bench.run.ids(NodeOutcome.ACTIVE)) == 2)
        await bench.ends()
        assert bench.outcomes() == [UPDATED] * 3

    play(story)


@long
def test_pinned_guests_fail_two_evacuations_and_stop_the_run() -> None:
    async def story(bench: RollBench) -> None:
        await pin(bench, "pinned-1", ONE)
        await pin(bench, "pinned-2", TWO)
        await bench.roll(stop_local=False)
        await bench.ends(RunState.STOPPED)
        assert bench.outcomes() == [NOT_EVACUATED, NOT_EVACUATED, PENDING]
        assert "two nodes in a row" in bench.run.reason
        assert "pinned-1" in bench.run.nodes[0].detail
        assert (bench.closed_nodes(), bench.updates.begun) == ([], [])
        for name in ("pinned-1", "pinned-2"):
            await bench.ended(await act_on_vm(bench.cluster.context(), ADMIN, name, VmAction.STOP))
        await bench.terminal.leave()
        await bench.resume()
        await bench.ends()
        assert bench.outcomes() == [UPDATED] * 3

    play(story, label_nodes)


@long
def test_one_failed_evacuation_is_reported_after_the_other_nodes() -> None:
    async def story(bench: RollBench) -> None:
        await pin(bench, "pinned", TWO)
        await bench.roll(stop_local=False)
        await bench.ends(RunState.STOPPED)
        assert bench.outcomes() == [UPDATED, NOT_EVACUATED, UPDATED]
        assert bench.run.reason == f"{TWO} could not be evacuated"

    play(story, label_nodes)


@long
def test_job_is_awaited_before_a_pinned_guest_is_shut_down() -> None:
    async def story(bench: RollBench) -> None:
        await pin(bench, "pinned", ONE)
        await pin(bench, "job", ONE, "nova.exit=poweroff@300", expiry=ExpiryOrder(once=True))
        await bench.roll(ONE, stop_local=False, stop_pinned=True)
        await asyncio.sleep(280)
        assert bench.mark().detail == "the job job is still running"
        assert bench.runner("job") == bench.runner("pinned") == ONE
        # An agent's restart is no reason to give up, however long the stage has lasted.
        bench.cluster.nodes[ONE].crash_agent()
        await asyncio.sleep(5)
        bench.cluster.nodes[ONE].start_agent()
        await bench.ends()
        assert (bench.runner("pinned"), bench.runner("job")) == (ONE, None)
        assert bench.runner("local") in (TWO, THREE)
        assert bench.count("vm.stopping_for_maintenance") == 1

    play(story, label_nodes)


@long
def test_pinned_guest_that_starts_during_the_drain_is_shut_down_too() -> None:
    async def story(bench: RollBench) -> None:
        await pin(bench, "pinned", ONE)
        context = bench.cluster.context()
        await bench.ended(await act_on_vm(context, ADMIN, "pinned", VmAction.STOP))
        await bench.roll(ONE, stop_local=False, stop_pinned=True)
        await bench.reaches(UpdateStage.EVACUATING)
        await act_on_vm(context, ADMIN, "pinned", VmAction.START)
        await bench.ends()
        assert bench.count("vm.stopping_for_maintenance") == 1
        assert bench.runner("pinned") == ONE

    play(story, label_nodes)


@long
def test_guest_that_is_paused_on_a_closed_node_ends_the_turn() -> None:
    async def story(bench: RollBench) -> None:
        await bench.roll(ONE, has_check=True)
        await bench.reaches(UpdateStage.READY)
        await act_on_vm(bench.cluster.context(), ADMIN, "local", VmAction.PAUSE)
        await bench.ends(RunState.STOPPED)
        assert "a paused guest cannot shut down" in bench.run.nodes[0].detail
        assert (bench.count("vm.stopping_for_maintenance"), bench.closed_nodes()) == (0, [])

    play(story)


@long
@pytest.mark.parametrize("stage", [UpdateStage.CHECKING, UpdateStage.READY])
def test_failed_check_before_the_update_shuts_no_guest_down(stage: UpdateStage) -> None:
    async def story(bench: RollBench) -> None:
        await bench.roll(has_check=True)
        bench.terminal.check = lambda _, asked: asked is not stage
        await bench.ends(RunState.STOPPED)
        assert bench.outcomes() == [PENDING] * 3
        assert (bench.count("vm.stopping_for_maintenance"), bench.closed_nodes()) == (0, [])

    play(story)


@long
def test_no_node_begins_after_until_and_a_resume_continues() -> None:
    async def story(bench: RollBench) -> None:
        await bench.roll(until=bench.cluster.clock.now() + timedelta(seconds=15))
        await bench.ends(RunState.STOPPED)
        assert bench.outcomes() == [UPDATED, PENDING, PENDING]
        assert bench.run.reason == "its time (--until) is over, with 2 nodes left"
        await bench.terminal.leave()
        await bench.resume()
        await bench.ends()
        assert bench.updates.begun == list(NODES)

    play(story)


@long
def test_node_that_returns_without_a_pool_stays_cordoned_until_it_has_it() -> None:
    async def story(bench: RollBench) -> None:
        node = bench.cluster.nodes[ONE]
        whole = node.state.facts
        pools = tuple(pool for pool in whole.pools if pool.name != SHARED_POOL)
        bench.updates.up = lambda _: setattr(node.state, "facts", replace(whole, pools=pools))
        await bench.roll(ONE)
        await bench.reaches(UpdateStage.FAILED)
        assert f"it lacks storage pool {SHARED_POOL}" in bench.run.reason
        assert (bench.closed_nodes(), bench.runner("local")) == ([ONE], None)
        node.state.facts = whole
        await bench.terminal.leave()
        await bench.resume()
        await bench.ends()
        assert (bench.outcomes(), bench.updates.begun) == ([UPDATED], [ONE])

    play(story)

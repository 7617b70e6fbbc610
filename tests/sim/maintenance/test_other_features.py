"""Other features allow for a node under update, and for a VM that is held on it."""

from __future__ import annotations

import asyncio

import pytest

from controlplane.commands.node.fencing import RequestFence
from controlplane.commands.node.nodes import RemoveNode
from controlplane.commands.node.power_trial import reason_to_stay_on
from controlplane.commands.transaction import Author
from controlplane.commands.vm.disks import check_changeable
from controlplane.features.loss.services.fencing import predict_fencing
from controlplane.features.maintenance.checks import run_figures
from controlplane.features.maintenance.commands.runs import CancelRun
from controlplane.features.rebalance.commands.holds import why_updating
from controlplane.services.node.fencing import hold_on
from controlplane.services.schemas.node_loss import node_loss
from controlplane.services.vm.vms import act_on_vm
from controlplane.telemetry.health import Rows
from shared.derived.states import VmAction
from shared.errors import StateConflict
from shared.model import DiskSpec, Power
from shared.parts.cluster.maintenance import UpdateStage
from shared.records.maintenance import MaintenanceRun, RunOptions
from tests.sim import group_bench, standby_bench
from tests.sim.bench import ADMIN, Bench, run
from tests.sim.maintenance.by_hand import (
    bring_back,
    findings,
    record,
    stage,
    start_run,
    take_down,
    uncordon,
)
from tests.worlds.sim.fencing import BACK_LIMIT_S, give_devices
from tests.worlds.sim.node_loss import SHARED, confirm, node_of

LOCAL = (DiskSpec(name="root", size_gib=1),)


def figures(bench: Bench) -> dict[str, Rows]:
    context = bench.cluster.context()
    found = run_figures(context.state, context.clock.now())
    return {name.removeprefix("novacron_"): rows for name, rows in found.items() if rows}


def test_held_vm_waits_without_alarm_and_a_failed_update_says_what_is_missing() -> None:
    async def story(bench: Bench) -> None:
        vm_id = await bench.start(disks=LOCAL)
        context, home = bench.cluster.context(), node_of(bench).name
        await take_down(bench, home, healthy_within_s=30)
        vm, node = context.state.vms[vm_id].record, record(bench, home)
        assert node_loss(vm, node) == "its node is being updated"
        assert hold_on(context.state, node) is None
        assert why_updating(context.state)
        found = await findings(bench)
        assert not found.keys() & {"node_silent", "vm_held_up", "vm_unplaced"}
        assert home not in found["vm_awaits_update"].detail
        assert "a person updates it" in found["node_updating"].detail
        assert figures(bench) == {"node_update_unattended": {(home, "roll-1"): 1}}

        class Probe:
            def decide(self, transaction) -> None:
                assert "being updated" in reason_to_stay_on(transaction, node)
                check_changeable(transaction, vm)

        fence = RequestFence(node_id=node.id, steps=(), no_return=frozenset(), by=Author("admin"))
        for refused in (Probe(), fence):
            with pytest.raises(StateConflict, match="is being updated"):
                await bench.cluster.leading().leader.apply(refused, 5.0)

        await uncordon(bench, home)
        await bench.until(lambda: stage(bench, home) is UpdateStage.FAILED)
        assert figures(bench) == {"node_update_failed": {(home, "its agent is not connected"): 1}}
        assert "is not connected" in (await findings(bench))["node_update_failed"].detail
        await bring_back(bench, home)
        await bench.until(lambda: vm_id in bench.cluster.nodes[home].found().running)

    run(story)


def test_run_that_cannot_evacuate_is_reported_until_it_is_cancelled() -> None:
    async def story(bench: Bench) -> None:
        await bench.start(disks=LOCAL)
        run_id = await start_run(bench, node_of(bench).name, options=RunOptions())
        await bench.until(lambda: "maintenance_run_stopped" in figures(bench))
        found = await findings(bench)
        assert "could not be evacuated" in found["maintenance_run_stopped"].detail
        assert not why_updating(bench.cluster.context().state)
        await bench.cluster.context().execute(CancelRun(run_id=run_id, by=Author("admin")))
        assert not figures(bench)

    run(story, nodes=1)


@pytest.mark.long
def test_start_of_a_stopped_vm_says_why_it_waits() -> None:
    async def story(bench: Bench) -> None:
        vm_id = await bench.start(disks=LOCAL)
        context, home = bench.cluster.context(), node_of(bench).name
        await bench.ended(await act_on_vm(context, ADMIN, "web-1", VmAction.STOP))
        await take_down(bench, home)
        start = await bench.ended(await act_on_vm(context, ADMIN, "web-1", VmAction.START), 5)
        assert "node is being updated" in repr(start)
        assert home not in repr(start)
        await bring_back(bench, home)
        await bench.until(lambda: vm_id in bench.cluster.nodes[home].found().running)

    run(story)


def test_third_node_is_witness_enough_while_one_is_away_for_its_update() -> None:
    async def story(bench: Bench) -> None:
        await bench.start(disks=SHARED)
        await give_devices(bench)
        lost = node_of(bench)
        updated, last = (node for node in bench.cluster.nodes.values() if node is not lost)
        await take_down(bench, updated.name)
        (seen,) = predict_fencing(bench.cluster.context(), [record(bench, lost.name)], ())
        assert not seen.needs_person, seen.detail
        lost.lose_power()
        await bench.until(lambda: bool(last.found().running), BACK_LIMIT_S)
        assert not record(bench, updated.name).is_off

    run(story, nodes=3)


@pytest.mark.long
@pytest.mark.parametrize(("nodes", "code"), [(2, "no_witness"), (3, "many_silent")])
def test_leader_that_reaches_no_node_fences_none(nodes: int, code: str) -> None:
    async def story(bench: Bench) -> None:
        await bench.start(disks=SHARED)
        await give_devices(bench)
        busy = node_of(bench)
        await take_down(bench, next(name for name in bench.cluster.nodes if name != busy.name))
        for name in bench.cluster.nodes:
            bench.cluster.network.cut(name, "replica-1")
            bench.cluster.network.cut("replica-1", name)
        await asyncio.sleep(120)
        hold = hold_on(bench.cluster.context().state, record(bench, busy.name))
        assert hold is not None
        assert hold.code == code
        assert busy.found().running

    run(story, nodes=nodes)


@pytest.mark.long
def test_node_that_never_returns_can_be_confirmed_off() -> None:
    async def story(bench: Bench) -> None:
        vm_id = await bench.start(disks=LOCAL)
        home = node_of(bench)
        await take_down(bench, home.name, healthy_within_s=30)
        await confirm(bench, home)
        assert "node_off" in await findings(bench)
        assert bench.judge.replay.vms[vm_id].spec.power is Power.RUNNING
        await bring_back(bench, home.name)
        await bench.until(lambda: vm_id in home.found().running)

    run(story)


@pytest.mark.parametrize("away_s", [10, pytest.param(17 * 60, marks=pytest.mark.long)])
def test_standby_copies_stay_and_replication_resumes(away_s: int) -> None:
    async def story(bench: standby_bench.StandbyBench) -> None:
        await bench.protect()
        series, keeper = bench.series, bench.keeper
        assert series is not None
        await take_down(bench, keeper.name)
        await asyncio.sleep(away_s)
        await bring_back(bench, keeper.name)
        bench.witness.write()
        assert bench.data_of(await bench.next_copy()) == bench.data()
        await asyncio.sleep(20)
        assert list(bench.replay.series) == [series.id]

    standby_bench.run(story)


@pytest.mark.long
def test_group_awaits_its_held_member() -> None:
    async def story(bench: group_bench.GroupBench) -> None:
        await bench.begin_ready()
        before, home = {vm.id for vm in bench.members()}, bench.node_of("web-1").name
        await take_down(bench, home)
        await asyncio.sleep(700)
        assert len(bench.ready()) == 2
        assert "vm_group_degraded" not in await findings(bench)
        await bring_back(bench, home)
        await bench.until(lambda: len(bench.ready()) == 3)
        assert {vm.id for vm in bench.members()} == before
        assert [action.action for action in bench.actions].count("vm.create") == 3

    group_bench.run(story)


@pytest.mark.long
def test_run_ends_when_its_empty_node_is_removed() -> None:
    async def story(bench: Bench) -> None:
        await bench.start(disks=SHARED)
        context, home = bench.cluster.context(), node_of(bench).name
        run_id = await take_down(bench, home)
        await context.execute(RemoveNode(node_id=record(bench, home).id, by=Author("admin")))
        await bench.until(lambda: not context.state.find(MaintenanceRun, run_id).is_active)
        assert not figures(bench)

    run(story)

"""Shutdowns of a whole cluster, after which all its machines lose their power."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.expiry import ExpiryOrder
from controlplane.commands.node.fencing import FENCE
from controlplane.commands.operations import put_vm
from controlplane.commands.transaction import Transaction
from controlplane.features.backups.services.backup_requests import backup_command
from controlplane.features.maintenance.commands.runs import StartRun
from controlplane.services.node.fencing import hold_on
from controlplane.services.vm.vms import act_on_vm
from shared.derived.start_order import start_wait
from shared.derived.states import VmAction
from shared.model import ObservedPower, Power
from shared.parts.cluster.maintenance import (
    POWER_OFF_S,
    ShutdownState,
    UpdateStage,
)
from shared.parts.guest_requests import GuestRequest, RequestKind
from shared.records.maintenance import MaintenanceRun, RunNode, RunOptions, RunState
from tests.sim.bench import ADMIN, Bench
from tests.sim.components.power import GivePower
from tests.sim.components.process import adopt_by_context
from tests.sim.disaster import Disaster
from tests.sim.group_bench import GroupBench
from tests.sim.kept_backups import TARGET, keep_backup, write
from tests.sim.virtual_loop import run_virtual
from tests.sim.watchdog.harness import BY, WatchdogBench
from tests.worlds.sim.node_loss import SHARED, confirm, until_silent
from tests.worlds.sim.shutdowns import Site


def play(story: Callable[[Site], Awaitable[None]], kind: type[Bench] = Bench, **shape: Any) -> None:
    async def main() -> None:
        bench = kind(**shape)
        try:
            if not isinstance(bench, GroupBench):
                await bench.cluster.start()
                await bench.cluster.until_ready()
            await story(Site(bench))
        finally:
            await bench.cluster.stop()

    run_virtual(main(), adopt_by_context)


def now_s() -> float:
    return asyncio.get_running_loop().time()


def test_guests_end_in_reverse_order_and_return_in_order_after_a_power_cut() -> None:
    async def story(site: Site) -> None:
        await site.create("db", priority=9, start_delay_s=10)
        await site.create("app", priority=5, restart=False)
        await site.create("web")
        site.deafen("web")
        began_s = now_s()

        await site.begin_shutdown(40)

        await asyncio.sleep(8)
        assert sorted(site.guests()) == ["app", "db", "web"]
        await site.until_running("db", "web")
        await site.until_running("web")
        assert now_s() - began_s < 22
        assert site.shutdown().state is ShutdownState.STOPPING
        assert (await site.until_over()).state is ShutdownState.DOWN
        assert 40 <= now_s() - began_s < 44
        assert not site.guests()
        ends = {name: site.vm(name).status.power_seen for name in ("db", "app", "web")}
        clean, forced = ObservedPower.SHUT_OFF, ObservedPower.STOPPED
        assert ends == {"db": clean, "app": clean, "web": forced}

        await site.cut_power()
        await asyncio.sleep(20)
        assert not site.guests()
        assert "novacron cluster start" in start_wait(site.vm("web"))
        await site.start()
        await site.until_running("db")
        assert "guest agent of db" in start_wait(site.vm("web"))
        await site.until_running("db", "app", "web")
        await site.bench.settled()

    play(story)


def test_desired_power_changes_only_by_request() -> None:
    async def story(site: Site) -> None:
        for name in ("deaf", "paused", "unwanted", "stopped"):
            await site.create(name)
        await site.create("hasty", priority=9)
        await site.act("paused", VmAction.PAUSE)
        await site.act("stopped", VmAction.STOP)
        site.deafen("deaf")

        await site.begin_shutdown(20)
        await site.until_running("deaf", "hasty")
        site.guests()["hasty"].press_power_button("poweroff")
        await site.act("unwanted", VmAction.STOP)
        await site.until_over()

        assert site.vm("paused").status.power_seen is ObservedPower.SHUT_OFF
        await site.start()
        await site.until_running("deaf", "paused", "hasty")
        await site.bench.settled()
        assert site.vm("paused").spec.power is Power.PAUSED

    play(story)


@pytest.mark.long
def test_watchdogs_are_disarmed_through_the_boot() -> None:
    async def story(site: Site) -> None:
        bench = site.bench
        await site.create("web-1", SHARED)
        await bench.enable()
        (home,) = bench.runners()
        assert bench.watchdog(home).report.is_armed

        await site.shut_down()
        for node in site.cluster.nodes.values():
            if node.name != home:
                node.lose_power()
        bench.watchdogs.isolate(home)
        await asyncio.sleep(60)
        site.cluster.network.heal_all()
        await site.cut_power()
        await asyncio.sleep(30)

        assert not bench.watchdogs.resets
        assert not any(bench.watchdog(name).report.may_arm for name in site.cluster.nodes)
        await site.start()
        await bench.until(lambda: bench.watchdog(home).report.is_armed)

    play(story, WatchdogBench, nodes=3)


@pytest.mark.long
def test_start_neither_waits_for_a_booting_node_nor_fences_it() -> None:
    async def story(site: Site) -> None:
        bench = site.bench
        await site.create("web", SHARED)
        home = bench.places()["web"]
        await site.cluster.context().execute(GivePower(bench.record(home).id))
        await bench.until(lambda: bench.record(home).power.can_fence)
        site.cluster.nodes[home].lose_power()
        await site.begin_shutdown()

        over = await site.until_over()
        assert over.state is ShutdownState.INCOMPLETE
        assert over.concerns == (
            f"node {home}: it is unreachable, and 1 guest may still be running there",
        )
        await asyncio.sleep(150)
        replay = bench.judge.replay
        assert FENCE not in {
            op.kind for op in (*replay.operations.values(), *replay.finished.values())
        }
        await site.start()
        await asyncio.sleep(800)
        assert (
            "a start of the cluster"
            in hold_on(site.cluster.context().state, bench.record(home)).why
        )
        assert "node.switching_off" not in {event.kind for event in bench.events}
        assert not [event for event in bench.events if event.kind.startswith("alert.")]
        await site.until_running("web")
        assert "node.switching_off" in {event.kind for event in bench.events}

    play(story, WatchdogBench, nodes=3)


@pytest.mark.long
def test_fenced_machine_is_powered_on_only_after_the_start() -> None:
    async def story(site: Site) -> None:
        bench = site.bench
        await site.create("web", SHARED)
        home = bench.places()["web"]
        await site.cluster.context().execute(GivePower(bench.record(home).id))
        await bench.until(lambda: bench.record(home).power.can_fence)
        site.cluster.nodes[home].lose_power()
        await bench.until(lambda: any(e.kind == "node.switching_off" for e in bench.events))

        await site.begin_shutdown()

        await asyncio.sleep(120)
        assert bench.record(home).is_off
        assert not site.cluster.nodes[home].powered
        await site.start()
        await bench.until(lambda: site.cluster.nodes[home].powered)

    play(story, WatchdogBench, nodes=3)


@pytest.mark.parametrize("wait_s", [0, pytest.param(120, marks=pytest.mark.long)])
def test_shared_vm_leaves_a_missing_node_only_after_the_start(wait_s: int) -> None:
    async def story(site: Site) -> None:
        await site.create("web", SHARED)
        home = site.bench.places()["web"]
        await site.shut_down()
        await site.cut_power(stays_off=home)
        await until_silent(site.bench, site.cluster.nodes[home])
        await asyncio.sleep(5)
        assert site.bench.places()["web"] == home
        assert site.shutdown().state is ShutdownState.DOWN

        await site.start(wait_s)
        await asyncio.sleep(10)
        if wait_s:
            site.cluster.nodes[home].boot()
        await site.until_running("web")
        assert (site.bench.places()["web"] == home) == bool(wait_s)

    play(story)


def test_node_that_is_confirmed_off_keeps_its_vms_until_the_start() -> None:
    async def story(site: Site) -> None:
        await site.create("web", SHARED)
        home = site.cluster.nodes[site.bench.places()["web"]]
        home.lose_power()
        await site.begin_shutdown()
        assert (await site.until_over()).state is ShutdownState.INCOMPLETE

        await confirm(site.bench, home)
        await asyncio.sleep(5)
        assert site.shutdown().state is ShutdownState.DOWN
        assert site.bench.places()["web"] == home.name
        await site.start()
        await site.until_running("web")

    play(story)


def test_start_in_the_middle_leaves_later_guests_running() -> None:
    async def story(site: Site) -> None:
        await site.create("db", priority=9)
        await site.create("deaf")
        await site.create("web")
        site.deafen("deaf")
        await site.begin_shutdown(20)
        await site.until_running("db", "deaf")

        await site.start()

        await asyncio.sleep(30)
        assert sorted(site.guests()) == ["db", "deaf", "web"]
        assert site.vm("db").status.generation == site.vm("deaf").status.generation == 1
        del site.guests()["deaf"]._end_soon
        site.guests()["deaf"].press_power_button("poweroff")
        await site.bench.until(lambda: site.vm("deaf").status.generation == 2)

    play(story)


class AskSoftly(Struct):
    vm_id: str

    def decide(self, transaction: Transaction) -> None:
        vm = transaction.vm(self.vm_id)
        number, generation = vm.request_number + 1, vm.status.generation
        request = GuestRequest(number=number, kind=RequestKind.SOFT_SHUTDOWN, generation=generation)
        put_vm(transaction, replace(vm, request=request, request_number=number))


@pytest.mark.long
def test_spared_guest_stays_off_after_the_shutdown_of_a_schedule() -> None:
    async def story(site: Site) -> None:
        await site.create("deaf")
        site.deafen("deaf")
        await site.begin_shutdown(20)
        await asyncio.sleep(5)
        await site.start()
        await asyncio.sleep(30)
        assert site.vm("deaf").status.held_generation
        del site.guests()["deaf"]._end_soon

        await site.cluster.context().execute(AskSoftly(site.vm("deaf").id))

        await asyncio.sleep(30)
        assert (site.vm("deaf").spec.power, site.guests()) == (Power.STOPPED, {})

    play(story)


@pytest.mark.long
def test_next_leader_keeps_the_deadline() -> None:
    async def story(site: Site) -> None:
        await site.create("db", priority=9)
        await site.create("deaf")
        site.deafen("deaf")
        began_s = now_s()
        await site.begin_shutdown(120)
        await asyncio.sleep(30)

        site.cluster.replicas[site.cluster.context().leadership().replica].crash()

        await site.until_running("deaf")
        assert 60 <= now_s() - began_s < 85
        assert (await site.until_over()).state is ShutdownState.DOWN
        assert now_s() - began_s < 125

    play(story, replicas=2)


@pytest.mark.long
@pytest.mark.parametrize("delay_s", [0, 0.1, 0.3, 0.6, 1, 2, 4])
def test_open_migration_and_start_leave_no_guest_running(delay_s: float) -> None:
    async def story(site: Site) -> None:
        await site.create("web-1")
        await site.create("late")
        await site.act("late", VmAction.STOP)
        await site.bench.migrate()
        await act_on_vm(site.cluster.context(), ADMIN, "late", VmAction.START)
        await asyncio.sleep(delay_s)

        await site.shut_down()

        await site.cut_power()
        await site.start()
        await site.until_running("web-1", "late")
        await site.bench.settled()

    play(story)


@pytest.mark.long
@pytest.mark.parametrize("is_backed_up_before", [True, False])
def test_restore_brings_the_guests_back(is_backed_up_before: bool) -> None:
    async def story(site: Site) -> None:
        disaster = Disaster(site.bench)
        await site.create("db", priority=9)
        await site.create("web")
        backup = await disaster.back_up()
        await site.begin_shutdown()
        if not is_backed_up_before:
            await site.until_running("db")
            backup = await disaster.back_up()
        await site.until_over()
        await site.cut_power()

        await disaster.strike(backup)
        await disaster.until_recovered()
        await site.until_running("db", "web")

        await site.shut_down()  # Automation is on hold for the review.
        await site.start()
        await site.until_running("db", "web")

    play(story)


@pytest.mark.long
def test_run_is_cancelled_and_its_pinned_guest_returns() -> None:
    async def story(site: Site) -> None:
        await site.create("web")
        context, home = site.cluster.context(), site.bench.places()["web"]
        node_id = site.vm("web").status.node
        nodes, options = (RunNode(node=node_id, name=home),), RunOptions(stop_local=True)
        run_id = await context.execute(StartRun(nodes=nodes, options=options, terminal="", by=BY))
        records = site.bench.judge.replay.nodes
        await site.bench.until(
            lambda: (mark := records[node_id].maintenance) and mark.stage is UpdateStage.UPDATING
        )

        await site.begin_shutdown()
        await asyncio.sleep(20)
        assert "has not rebooted since" in (await site.until_over()).concerns[0]
        await site.cut_power(stays_off=home)
        await asyncio.sleep(options.healthy_within_s + 60)
        site.cluster.nodes[home].boot()
        await site.start()

        await site.until_running("web")
        run = site.cluster.context().state.find(MaintenanceRun, run_id)
        assert (run.state, run.is_active) == (RunState.CANCELLED, False)

    play(story)


@pytest.mark.long
def test_vm_group_keeps_its_members() -> None:
    async def story(site: Site) -> None:
        bench = site.bench
        await bench.begin_ready(2)
        names = bench.names()
        await site.shut_down()
        await site.cut_power()
        await asyncio.sleep(1200)

        await site.start()

        await site.until_running(*names)
        await asyncio.sleep(60)
        await bench.until_exactly(*names)

    play(story, GroupBench)


@pytest.mark.long
def test_booting_guest_shuts_down_cleanly_and_a_job_runs_again() -> None:
    async def story(site: Site) -> None:
        await site.create("job", expiry=ExpiryOrder(once=True))
        await site.create("web")
        await site.act("web", VmAction.STOP)
        await site.act("web", VmAction.START)
        began_s = now_s()

        await site.begin_shutdown(40)

        await site.until_running("job")
        assert now_s() - began_s < 20
        await site.until_over()
        assert now_s() - began_s >= 40
        assert site.vm("web").status.power_seen is ObservedPower.SHUT_OFF
        await site.cut_power()
        await site.start()
        await site.until_running("job", "web")
        assert site.vm("job").expiry.expired_at is None

    play(story)


@pytest.mark.long
def test_hung_libvirt_delays_nothing_beyond_the_deadline() -> None:
    async def story(site: Site) -> None:
        await site.create("web")
        libvirtd = site.cluster.nodes[site.bench.places()["web"]].libvirtd
        libvirtd.hang()
        began_s = now_s()

        await site.begin_shutdown(20)

        over = await site.until_over()
        assert now_s() - began_s < 20 + POWER_OFF_S + 3
        assert (over.state, over.concerns) == (
            ShutdownState.INCOMPLETE,
            ("VM web is still running",),
        )
        libvirtd.go_on()
        await site.bench.until(lambda: site.shutdown().state is ShutdownState.DOWN)
        assert not site.guests()

    play(story)


@pytest.mark.long
def test_open_backup_does_not_delay_the_shutdown() -> None:
    async def story(site: Site) -> None:
        await site.create("web")
        vm = site.vm("web")
        await keep_backup(site.cluster, vm, {"root": {1: 10}})
        write(site.cluster.nodes[site.bench.places()["web"]], vm, dict.fromkeys(range(500), 1))
        await site.cluster.context().execute(
            backup_command(site.cluster.context().state, vm, TARGET.name, BY)
        )
        began_s = now_s()

        await site.begin_shutdown()

        await site.bench.until(lambda: site.vm("web").status.held_generation, look_s=0.01)
        assert site.vm("web").status.backup is not None
        assert (await site.until_over()).state is ShutdownState.DOWN
        assert now_s() - began_s < 20
        await site.cut_power()
        await site.start()
        await site.until_running("web")

    play(story, backups=True)

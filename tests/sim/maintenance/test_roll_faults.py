"""Rolling updates in which a terminal, the leader, a node or the records are lost."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from datetime import timedelta
from itertools import combinations_with_replacement
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from agent.fence import Fence
from controlplane.commands.node.maintenance import UNVERIFIED
from controlplane.commands.upgrade import TOPOLOGY_LEVEL
from controlplane.features.maintenance.commands.runs import is_in_doubt
from controlplane.features.maintenance.steps import STEP_DOWNS_MAX
from controlplane.services.node.nodes import remove_node
from controlplane.services.schemas.requests import MigrateOrder
from controlplane.services.vm.migrations import migrate_vm
from controlplane.services.vm.vms import act_on_vm
from shared.derived.states import VmAction
from shared.derived.vm_properties import PLACED, condition
from shared.errors import HypervisorUnavailable, StateConflict
from shared.model import Power
from shared.parts.cluster.maintenance import UpdateStage
from shared.parts.machines import MachineIdentity
from shared.records.maintenance import LEASE_S, NodeOutcome, RunOptions, RunState
from tests.sim.bench import ADMIN
from tests.sim.components.etcd_link import EtcdLink
from tests.sim.components.node import SimNode
from tests.sim.components.power import GivePower
from tests.sim.invariants import Violation
from tests.sim.maintenance import planted
from tests.sim.maintenance.bench import LIMIT_S, NODES, ONE, THREE, TWO, RollBench, play
from tests.sim.maintenance.updates import STAGES, Script

pytestmark = pytest.mark.long

UPDATED, PENDING = NodeOutcome.UPDATED, NodeOutcome.PENDING
each_stage = pytest.mark.parametrize("stage", STAGES, ids=lambda stage: stage.value)


async def reach(bench: RollBench, stage: UpdateStage) -> None:
    """Wait for a stage; in STOPPING, until the guest that stays is told to shut down."""
    await bench.reaches(stage)
    if stage is UpdateStage.STOPPING:
        await bench.sees(lambda: bench.count("vm.stopping_for_maintenance"))


def cancel_in(stage: UpdateStage) -> None:
    async def story(bench: RollBench) -> None:
        await bench.roll(has_check=True)
        await reach(bench, stage)
        await bench.cancel()
        await bench.ends(RunState.CANCELLED)
        is_begun = STAGES.index(stage) >= STAGES.index(UpdateStage.UPDATING)
        assert bench.updates.begun == [ONE] * is_begun
        assert (bench.runner("local"), bench.closed_nodes()) == (ONE, [])

    play(story)


@each_stage
def test_cancelled_run_returns_its_node_and_its_guests(stage: UpdateStage) -> None:
    cancel_in(stage)


@each_stage
def test_next_leader_continues(stage: UpdateStage) -> None:
    async def story(bench: RollBench) -> None:
        await bench.roll(ONE, TWO, has_check=True)
        await reach(bench, stage)
        bench.restart_leader()
        await bench.ends()
        assert (bench.outcomes(), bench.updates.begun) == ([UPDATED] * 2, [ONE, TWO])
        assert (bench.count("vm.stopping_for_maintenance"), bench.closed_nodes()) == (1, [])

    play(story, replicas=3)


@each_stage
def test_run_waits_for_a_terminal_that_has_died(stage: UpdateStage) -> None:
    async def story(bench: RollBench) -> None:
        await bench.roll(ONE, TWO, has_check=True)
        await reach(bench, stage)
        await bench.terminal.kill()
        await asyncio.sleep(3 * LIMIT_S)
        assert (bench.run.state, bench.outcomes()[1]) == (RunState.RUNNING, PENDING)
        if STAGES.index(stage) < STAGES.index(UpdateStage.STOPPING):
            assert bench.count("vm.stopping_for_maintenance") == 0
        assert is_in_doubt(bench.mark()) == (stage is UpdateStage.UPDATING)
        if stage is UpdateStage.UPDATING:
            with pytest.raises(StateConflict, match="whether to repeat"):
                await bench.resume()
        await bench.resume(repeat=(ONE,) * (stage is UpdateStage.UPDATING))
        await bench.ends()
        assert (bench.outcomes(), bench.closed_nodes()) == ([UPDATED] * 2, [])
        if stage is UpdateStage.STOPPING:  # The first terminal's check is outdated.
            assert bench.terminal.checks[0] == (ONE, UpdateStage.READY)

    play(story)


def test_no_guest_is_shut_down_for_a_terminal_that_has_just_died() -> None:
    async def story(bench: RollBench) -> None:
        await bench.roll(ONE)
        await bench.reaches(UpdateStage.EVACUATING)
        await bench.terminal.kill()
        await asyncio.sleep(3 * LIMIT_S)
        assert (bench.mark().stage, bench.runner("local")) == (UpdateStage.READY, ONE)

    play(story)


def test_second_terminal_waits_for_the_lease_and_the_first_ends_its_command() -> None:
    async def story(bench: RollBench) -> None:
        bench.updates.script = lambda _: Script.LONG
        await bench.roll(ONE)
        await bench.reaches(UpdateStage.UPDATING)
        await asyncio.sleep(1)
        first = bench.terminal
        first.is_cut_off = True
        with pytest.raises(StateConflict, match="another terminal"):
            await bench.resume(repeat=(ONE,))
        await bench.sees(lambda: not bench.run.is_attached)
        await bench.resume(repeat=(ONE,))
        await asyncio.sleep(20)
        first.is_cut_off = False
        await bench.ends()
        assert first.has_lost
        assert bench.updates.begun == [ONE, ONE]

    play(story)


def test_terminal_that_wakes_up_alone_continues_its_command() -> None:
    async def story(bench: RollBench) -> None:
        bench.updates.script = lambda _: Script.LONG
        await bench.roll(ONE)
        await bench.reaches(UpdateStage.UPDATING)
        await asyncio.sleep(1)
        bench.terminal.is_cut_off = True
        await asyncio.sleep(3 * LEASE_S)
        bench.terminal.is_cut_off = False
        await bench.ends()
        assert bench.updates.begun == [ONE]

    play(story)


def test_cancel_without_a_terminal_returns_the_node_late_and_cordoned() -> None:
    async def story(bench: RollBench) -> None:
        await bench.roll(ONE)
        await bench.reaches(UpdateStage.UPDATING)
        await bench.terminal.kill()
        await bench.cancel()
        await asyncio.sleep(LIMIT_S)
        assert bench.runner("local") is None
        await bench.ends(RunState.CANCELLED)
        assert (bench.outcomes(), bench.runner("local")) == ([NodeOutcome.UNVERIFIED], ONE)
        assert (bench.node().cordon_reason, bench.node().hands_off) == (UNVERIFIED, False)

    play(story)


async def give_power_devices(bench: RollBench) -> None:
    for name in NODES:
        await bench.cluster.context().execute(GivePower(bench.node(name).id))
    await asyncio.sleep(60)  # A device's "off" counts once it has reported "on".


def test_node_that_dies_while_guests_leave_it_is_fenced() -> None:
    async def story(bench: RollBench) -> None:
        await give_power_devices(bench)
        await bench.roll(ONE, TWO)
        await bench.reaches(UpdateStage.EVACUATING)
        bench.cluster.nodes[ONE].lose_power()
        await bench.ends(RunState.STOPPED)
        assert bench.outcomes() == [NodeOutcome.NOT_EVACUATED, UPDATED]
        assert bench.count("node.switching_off") == 1
        assert bench.runner("shared") is not None

    play(story)


def test_node_that_dies_without_fencing_does_not_hold_the_run_for_a_day() -> None:
    async def story(bench: RollBench) -> None:
        await bench.roll(ONE, TWO)
        await bench.reaches(UpdateStage.EVACUATING)
        bench.cluster.nodes[ONE].lose_power()
        await bench.sees(lambda: not bench.run.is_active)
        assert bench.outcomes()[0] is NodeOutcome.NOT_EVACUATED
        assert bench.run.nodes[0].detail == "it has become unreachable"

    play(story)


def test_node_that_never_returns_is_not_fenced_and_can_be_given_up() -> None:
    async def story(bench: RollBench) -> None:
        await give_power_devices(bench)
        bench.updates.stays_down.add(ONE)
        await bench.roll(healthy_within_s=400)
        await bench.reaches(UpdateStage.FAILED)
        assert bench.run.reason == f"{ONE}: its agent is not connected"
        assert (bench.count("node.switching_off"), bench.closed_nodes()) == (0, [ONE])
        await bench.cancel()
        await bench.cordon(ONE, cordoned=False)
        assert not bench.run.is_active
        assert bench.outcomes() == [NodeOutcome.UNVERIFIED, PENDING, PENDING]

    play(story)


def test_node_that_is_removed_during_its_update_does_not_hold_the_run() -> None:
    async def story(bench: RollBench) -> None:
        bench.updates.stays_down.add(TWO)
        await bench.roll(TWO, THREE)
        await bench.sees(lambda: bench.node(TWO).unreachable_since)
        await remove_node(bench.cluster.context(), ADMIN, TWO)
        await bench.sees(lambda: not bench.run.is_active)
        assert bench.outcomes() == [NodeOutcome.SKIPPED, UPDATED]

    play(story)


@pytest.mark.parametrize("fault", ["power", "libvirt"])
def test_unreachable_node_is_skipped(fault: str) -> None:
    async def story(bench: RollBench) -> None:
        node = bench.cluster.nodes[TWO]
        (node.lose_power if fault == "power" else node.libvirtd.go_away)()
        await bench.sees(lambda: bench.node(TWO).unreachable_since)
        await bench.roll(TWO, THREE)
        await bench.sees(lambda: not bench.run.is_active)
        assert bench.outcomes() == [NodeOutcome.SKIPPED, UPDATED]

    play(story)


@pytest.fixture
def etcd_on_nodes() -> Iterator[None]:
    endpoint = property(lambda link: f"node-{link._member.number}")
    with patch.object(EtcdLink, "endpoint", endpoint):
        yield


def host_control_plane(bench: RollBench) -> None:
    """Put replica N and etcd's member N on node N."""
    cluster = bench.cluster

    def down(node: SimNode) -> None:
        replica = node.name.replace("node", "replica")
        leader = bench.judge.replay.leader
        assert leader is None or leader.replica != replica, "the leader steps down first"
        cluster.replicas[replica].crash()
        cluster.etcd.crash(NODES.index(node.name))

    def up(node: SimNode) -> None:
        cluster.etcd.restart(NODES.index(node.name))
        cluster.replicas[node.name.replace("node", "replica")].start()

    bench.updates.down, bench.updates.up = down, up
    cluster.equip = lambda _, settings, ports: (
        replace(settings, url=settings.url.replace("replica", "node")),
        ports,
    )


@pytest.mark.usefixtures("etcd_on_nodes")
def test_hosts_of_the_control_plane_go_one_at_a_time_and_the_leader_steps_down() -> None:
    async def story(bench: RollBench) -> None:
        await bench.roll(at_once=3)
        active = NodeOutcome.ACTIVE
        await bench.sees(lambda: bench.outcomes().count(active) > 1 or not bench.run.is_active)
        assert bench.outcomes() == [UPDATED] * 3
        assert 1 <= bench.count("cluster.leader_stepped_down") <= 3
        assert bench.count("vm.stopping_for_maintenance") == 1
        await bench.ends()

    play(story, host_control_plane, replicas=3, members=3)


@pytest.mark.usefixtures("etcd_on_nodes")
@pytest.mark.parametrize("stage", [UpdateStage.CHECKING, UpdateStage.EVACUATING])
def test_run_stops_before_etcd_would_lose_its_quorum(stage: UpdateStage) -> None:
    async def story(bench: RollBench) -> None:
        await bench.roll(has_check=True)
        await bench.reaches(stage)
        bench.cluster.etcd.crash(2)
        await bench.ends(RunState.STOPPED)
        assert "etcd would lose its quorum" in bench.run.reason
        assert (bench.updates.begun, bench.count("vm.stopping_for_maintenance")) == ([], 0)

    play(story, host_control_plane, replicas=3, members=3)


def test_leader_that_is_always_elected_again_stops_the_run() -> None:
    def host_first_replica(bench: RollBench) -> None:
        bench.cluster.equip = lambda _, settings, ports: (
            replace(settings, url=f"https://{ONE}:8443"),
            ports,
        )

    async def story(bench: RollBench) -> None:
        await bench.roll(ONE)
        await bench.ends(RunState.STOPPED)
        assert "no other replica takes over" in bench.run.reason
        assert bench.count("cluster.leader_stepped_down") == STEP_DOWNS_MAX
        assert bench.count("vm.stopping_for_maintenance") == 0

    with patch("controlplane.features.maintenance.health.control_plane_need", return_value=""):
        play(story, host_first_replica)


@pytest.mark.parametrize("jump_h", [-72, 72])
def test_wrong_clock_of_the_leader_changes_no_time_limit(jump_h: int) -> None:
    async def story(bench: RollBench) -> None:
        bench.updates.script = lambda _: Script.LATE
        await bench.roll(ONE, TWO)
        await bench.reaches(UpdateStage.READY)
        for stage in (UpdateStage.UPDATING, UpdateStage.RETURNING):
            bench.cluster.host_clock("replica-1").date_off_s += jump_h * 1800
            await bench.reaches(stage)
        await bench.sees(lambda: not bench.run.is_active)
        assert bench.outcomes() == [UPDATED] * 2
        bench.cluster.right_clocks()
        await bench.ends()

    play(story)


def test_clock_that_is_set_back_begins_no_node_after_until() -> None:
    async def story(bench: RollBench) -> None:
        await bench.roll(until=bench.cluster.clock.now() + timedelta(seconds=15))
        await bench.reaches(UpdateStage.EVACUATING)
        bench.cluster.host_clock("replica-1").date_off_s = -72 * 3600
        await bench.sees(lambda: not bench.run.is_active)
        assert bench.outcomes() == [UPDATED, PENDING, PENDING]
        assert "clock is in doubt" in bench.run.reason

    play(story)


def test_boot_of_a_copied_machine_does_not_count_as_the_update() -> None:
    async def story(bench: RollBench) -> None:
        bench.updates.stays_down.add(ONE)
        await bench.roll(ONE)
        await bench.reaches(UpdateStage.RETURNING)
        spare = MachineIdentity(firmware_uuid="uuid-spare", macs=("mac-spare",))
        copy = bench.cluster.nodes[ONE].copy(spare)
        copy.start_agent()
        try:
            await bench.sees(lambda: bench.run.state is not RunState.RUNNING)
            assert f"it lacks its machine (UUID uuid-{ONE})" in bench.run.reason
            assert bench.runner("local") is None
        finally:
            copy.lose_power()

    play(story)


# None as the first is the time before the run, and as the second that after it.
MOMENTS = [*combinations_with_replacement(STAGES, 2), *((stage, None) for stage in STAGES)]
MOMENTS += [(None, stage) for stage in (*STAGES, None)]


def restore(backed_up: UpdateStage | None, lost: UpdateStage | None, reboots: bool = True) -> None:
    async def story(bench: RollBench) -> None:
        bench.updates.script = lambda _: Script.REBOOTS if reboots else Script.NEVER
        backup = await bench.disaster.back_up()
        await bench.roll(ONE, has_check=True, reboots=reboots)
        if backed_up is not None:
            await reach(bench, backed_up)
            backup = await bench.disaster.back_up()
        if lost is not backed_up or lost is None:
            await (bench.ends() if lost is None else reach(bench, lost))
        generation = bench.vm("local").status.generation
        await bench.disaster.lose_etcd()
        await bench.disaster.restore(backup)
        bench.disaster.start_replicas()
        await bench.disaster.until_recovered()
        if backed_up is None and lost is UpdateStage.UPDATING:  # It waits for a boot in vain.
            assert bench.runner("local") is None
            await asyncio.sleep(RunOptions().healthy_within_s)
        await (bench.settled() if backed_up is None else bench.ends(RunState.STOPPED))
        await asyncio.sleep(LIMIT_S)
        assert bench.terminal.has_lost
        assert bench.vm("local").spec.power is Power.RUNNING
        assert (bench.runner("local"), bench.node().hands_off) == (ONE, False)
        assert bench.runner("shared") is not None
        if lost is None:  # No stale mark or hold has stopped the guest that had returned.
            assert bench.judge.replay.running[ONE, bench.vm("local").id] == generation

    play(story)


@pytest.mark.parametrize(("backed_up", "lost"), MOMENTS, ids=lambda s: s.value if s else "outside")
def test_held_guest_runs_again_after_a_restore(
    backed_up: UpdateStage | None, lost: UpdateStage | None
) -> None:
    restore(backed_up, lost)


@pytest.mark.parametrize("backed_up", [None, UpdateStage.STOPPING])
def test_restore_tells_a_hold_from_a_shutdown_on_a_node_that_has_not_rebooted(
    backed_up: UpdateStage | None,
) -> None:
    restore(backed_up, UpdateStage.UPDATING, reboots=False)


@pytest.mark.parametrize("backed_up", [None, UpdateStage.CHECKING, UpdateStage.READY])
def test_restore_of_an_older_backup_starts_nothing_before_the_reboot(
    backed_up: UpdateStage | None,
) -> None:
    async def story(bench: RollBench) -> None:
        bench.updates.script = lambda _: Script.NEVER
        backup, node = await bench.disaster.back_up(), bench.cluster.nodes[ONE]
        await bench.roll(ONE, has_check=True)
        if backed_up is not None:
            await reach(bench, backed_up)
            backup = await bench.disaster.back_up()
        await bench.sees(lambda: bench.updates.begun)
        bench.updates.reboot(node, 2 * LEASE_S)  # What ssh has started goes on.
        node.crash_agent()
        node.start_agent()
        await bench.disaster.lose_etcd()
        await bench.disaster.restore(backup)
        bench.disaster.start_replicas()
        await bench.disaster.until_recovered()
        await asyncio.sleep(5)
        assert bench.updates.is_busy(ONE)
        assert bench.runner("local") is None
        await asyncio.sleep(4 * LEASE_S)
        assert (bench.runner("local"), bench.node().maintenance) == (ONE, None)
        assert (bench.node().cordon_reason, bench.node().hands_off) == (UNVERIFIED, False)

    play(story)


def test_restore_of_a_backup_of_the_previous_release_starts_nothing_until_the_uncordon() -> None:
    async def story(bench: RollBench) -> None:
        bench.updates.script = lambda _: Script.NEVER
        backup = await bench.disaster.back_up()
        await bench.client.finalize_upgrade()
        await bench.roll(ONE)
        await bench.sees(lambda: bench.updates.begun)
        bench.updates.reboot(bench.cluster.nodes[ONE], 2 * LEASE_S)
        await bench.disaster.strike(backup)
        await bench.disaster.until_recovered()
        await asyncio.sleep(5)
        assert bench.updates.is_busy(ONE)
        bench.restart_leader()
        await asyncio.sleep(4 * LEASE_S)
        assert (bench.runner("local"), bench.node().maintenance) == (None, None)
        assert f"node uncordon {ONE}" in condition(bench.vm("local"), PLACED).message
        await bench.cordon(ONE, cordoned=False)
        await bench.sees(lambda: bench.runner("local"))
        assert bench.closed_nodes() == []

    play(story, schema_level=TOPOLOGY_LEVEL)


@pytest.mark.parametrize("guest", ["local", "shared"])
def test_restore_leaves_a_node_open_that_had_a_guest_since_its_failed_update(guest: str) -> None:
    async def story(bench: RollBench) -> None:
        async def stop(name: str) -> None:
            await bench.ended(await act_on_vm(bench.cluster.context(), ADMIN, name, VmAction.STOP))

        if guest == "shared":
            await stop("local")
        bench.updates.script = lambda _: Script.FAILS
        await bench.roll(ONE)
        await bench.reaches(UpdateStage.FAILED)
        await bench.cordon(ONE, cordoned=False)
        if guest == "shared":
            await migrate_vm(bench.cluster.context(), ADMIN, guest, MigrateOrder(destination=ONE))
        await bench.settled()
        assert bench.runner(guest) == ONE
        await stop(guest)
        backup = await bench.disaster.back_up()
        await bench.disaster.lose_etcd()
        await bench.disaster.restore(backup)
        bench.disaster.start_replicas()
        await bench.disaster.until_recovered()
        assert (bench.node().maintenance, bench.closed_nodes()) == (None, [])

    play(story)


def test_node_that_cannot_record_its_update_is_not_updated() -> None:
    async def story(bench: RollBench) -> None:
        with patch.object(Fence, "record_update", side_effect=HypervisorUnavailable("disk full")):
            await bench.roll(ONE)
            await bench.ends(RunState.STOPPED)
        await bench.settled()
        assert (bench.updates.begun, bench.runner("local")) == ([], ONE)

    play(story)


def deaf_guest(bench: RollBench):
    """Return the local guest, which ignores its power button from now on."""
    guest = bench.cluster.nodes[ONE].state.domains[bench.vm("local").id]
    guest.press_power_button = lambda outcome: None
    return guest


def test_cancel_spares_a_guest_that_has_not_shut_down() -> None:
    async def story(bench: RollBench) -> None:
        deaf_guest(bench)
        generation = bench.vm("local").status.generation
        await bench.roll(ONE, deadline_s=60)
        await reach(bench, UpdateStage.STOPPING)
        await asyncio.sleep(5)
        await bench.cancel()
        await asyncio.sleep(120)
        assert bench.judge.replay.running[ONE, bench.vm("local").id] == generation

    play(story)


def test_guest_that_ends_after_the_restore_of_an_older_backup_runs_again() -> None:
    async def story(bench: RollBench) -> None:
        guest = deaf_guest(bench)
        backup = await bench.disaster.back_up()
        await bench.roll(ONE, deadline_s=3000)
        await reach(bench, UpdateStage.STOPPING)
        await asyncio.sleep(5)
        await bench.disaster.lose_etcd()
        await bench.disaster.restore(backup)
        bench.disaster.start_replicas()
        await bench.disaster.until_recovered()
        del guest.press_power_button
        guest.press_power_button("poweroff")
        await asyncio.sleep(60)
        assert (bench.runner("local"), bench.vm("local").spec.power) == (ONE, Power.RUNNING)

    play(story)


def test_cancel_during_a_manual_update_starts_nothing_before_the_reboot() -> None:
    async def story(bench: RollBench) -> None:
        await bench.roll(ONE, has_command=False)
        await bench.reaches(UpdateStage.UPDATING)
        await bench.cancel()
        await asyncio.sleep(LEASE_S + 10)
        assert bench.runner("local") is None
        bench.updates.reboot(bench.cluster.nodes[ONE])
        await bench.ends(RunState.CANCELLED)
        assert (bench.runner("local"), bench.node().cordon_reason) == (ONE, UNVERIFIED)

    play(story)


def test_planted_start_on_a_node_under_update_is_found() -> None:
    with planted.evacuated_node_permits_starts(), pytest.raises(Violation, match="has_no_guest"):
        cancel_in(UpdateStage.RETURNING)


def test_planted_stop_after_a_cancellation_is_found() -> None:
    with planted.held_guest_ends_for_good(), pytest.raises(Violation, match="left stopped"):
        cancel_in(UpdateStage.STOPPING)


def test_planted_stop_after_a_restore_is_found() -> None:
    with planted.restore_forgets_holds(), pytest.raises(Violation, match="left stopped"):
        restore(None, UpdateStage.UPDATING, reboots=False)


def test_planted_return_during_the_command_is_found() -> None:
    with planted.cancel_does_not_await_the_command(), pytest.raises(Violation, match="still runs"):
        cancel_in(UpdateStage.UPDATING)

"""Tests schedules in a whole cluster, with changes of the leader and clocks that jump."""

import asyncio
import contextlib
import random
from collections import Counter
from unittest.mock import patch

import pytest

from agent.storage.disk_changes import DiskChanges
from controlplane.commands.vm import vms as vm_commands
from controlplane.features.schedules.commands import steps
from controlplane.features.schedules.schemas import NewSchedule
from controlplane.services.history.operations import list_operations
from controlplane.services.schemas.requests import NewSnapshot, OperationQuery
from controlplane.services.vm.disks import take_snapshot
from controlplane.services.vm.vms import act_on_vm
from shared.derived.states import VmAction
from shared.errors import StateConflict
from shared.model import DiskSpec, Power
from shared.records.alerts import Alert
from tests.sim.bench import run
from tests.sim.disaster import Disaster
from tests.worlds.sim.schedules import DEV, OFFICE, call, change_leader, jump, running, start, vm


def node_of(bench, name):
    return bench.cluster.nodes[bench.places()[name]]


def ignore_power_button(bench, name):
    node_of(bench, name).state.domains[vm(bench, name).id].press_power_button = lambda _: None


async def scheduled_operations(bench):
    listed = await call(bench, list_operations, OperationQuery(limit=500))
    return [op for op in listed.items if op.by.startswith("schedule ")]


def days(seed):
    """Play two days in which a person interferes, and the leader dies around each time."""

    async def story(bench):
        rng, names = random.Random(seed), ("a", "b", "c", "d")
        await start(bench, OFFICE, "deaf", *names)
        ignore_power_button(bench, "deaf")
        wanted, expected = {*names}, Counter()

        async def act(name, action):
            # A refusal would leave the VM as the person wants it for now.
            with contextlib.suppress(StateConflict):
                await bench.ended(await call(bench, act_on_vm, name, action))

        async def pass_time(hour):
            jump(bench, hour)
            await asyncio.sleep(rng.choice((0, rng.uniform(0, 1.2), 3)))
            await change_leader(bench)
            await asyncio.sleep(5)
            back_s = rng.choice((0, 300, 3600))
            await change_leader(bench, -back_s)
            await asyncio.sleep(2)
            bench.cluster.skip(back_s)
            await asyncio.sleep(5)

        for _ in range(2):
            expected.update((name, "vm.soft_shutdown") for name in (*wanted, "deaf"))
            await pass_time(19)
            assert running(bench) == {"deaf"}, "a shutdown was skipped, or a guest was forced"
            stopped, started = rng.sample(sorted(wanted), 2)
            await act(stopped, VmAction.STOP)
            await act(started, VmAction.START)
            await act("deaf", VmAction.PAUSE)
            await act("deaf", VmAction.RESUME)
            wanted.remove(stopped)
            expected.update((name, "vm.start") for name in wanted - {started})
            await pass_time(7)
            assert stopped not in running(bench), "a VM was started that a person had stopped"
            assert running(bench) == {*wanted, "deaf"}, "a start was skipped"
        done = Counter((op.target_name, op.kind) for op in await scheduled_operations(bench))
        assert done == expected, "an action was repeated"

    run(story)


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 40))]
)
def test_each_time_acts_once_across_leaders_and_clock_jumps(seed):
    days(seed)


def test_planted_bug_of_a_start_after_a_persons_stop_is_found():
    with (
        patch.object(vm_commands, "with_power_request", lambda _, vm: vm),
        pytest.raises(AssertionError, match="that a person had stopped"),
    ):
        days(0)


def hours(seed):
    """Take hourly snapshots; each leader dies in the middle of a run."""

    async def story(bench):
        rng, names = random.Random(seed), ("a", "b", "c")
        hourly = NewSchedule(name="hourly", labels=DEV, snapshot=True, every_s=3600, keep=2)
        await start(bench, hourly, *names, disks=(DiskSpec(name="root", size_gib=1),))
        lookalike = NewSnapshot(name="hourly-20291231-2300z")
        await bench.ended(await call(bench, take_snapshot, "a", lookalike))
        for hour in range(1, 5):
            jump(bench, hour)
            await asyncio.sleep(rng.uniform(1, 2.5))
            await change_leader(bench)
            await asyncio.sleep(20)
        kept = ["hourly-20300101-0300z", "hourly-20300101-0400z"]
        snapshots = [[s.name for s in vm(bench, name).disks.snapshots] for name in names]
        assert snapshots == [[lookalike.name, *kept], kept, kept], "wrong snapshots are left"
        done = Counter(f"{op.kind} {op.state}" for op in await scheduled_operations(bench))
        assert done == {"vm.snapshot succeeded": 12, "vm.delete_snapshot succeeded": 6}

    run(story)


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 20))]
)
def test_snapshots_are_taken_once_and_only_own_ones_are_deleted(seed):
    hours(seed)


def test_planted_bug_of_a_deletion_by_name_is_found():
    def by_name(schedule, vm):
        return [found for found in vm.disks.snapshots if found.name.startswith(schedule.name)]

    with (
        patch.object(steps, "own_snapshots", by_name),
        pytest.raises(AssertionError, match="wrong snapshots"),
    ):
        hours(0)


def test_long_rotation_stays_bounded_and_recovers_when_merges_continue():
    keep = 3

    async def merge_nothing(self, desired):
        return True

    async def story(bench):
        hourly = NewSchedule(name="hourly", labels=DEV, snapshot=True, every_s=3600, keep=keep)
        await start(bench, hourly, "db", disks=(DiskSpec(name="root", size_gib=1),))
        node, state = node_of(bench, "db"), bench.cluster.leading().state

        def is_up_to_date():
            snapshots, now = vm(bench, "db").disks.snapshots, bench.cluster.clock.now()
            return len(snapshots) <= keep and snapshots[-1].name == f"hourly-{now:%Y%m%d-%H}00z"

        def alerts():
            found = (stored.record for stored in state.all_of(Alert))
            return [alert for alert in found if alert.rule == "snapshots_missed"]

        async def next_hour():
            jump(bench, (bench.cluster.clock.now().hour + 1) % 24)
            await asyncio.sleep(5)
            await bench.until(lambda: vm(bench, "db").disks.pivot is None)
            return len(node.found().volumes)

        async def rotate(hours):
            for _ in range(hours):
                assert await next_hour() <= keep + 2
                assert is_up_to_date()

        await rotate(48)
        with patch.object(DiskChanges, "merge_unneeded", merge_nothing):
            files = [await next_hour() for _ in range(3 * steps.UNMERGED_MAX)]
            assert max(files) <= keep + 2 + steps.UNMERGED_MAX
            assert not is_up_to_date()
            await bench.until(alerts, look_s=5)
            assert [alert.labels["cause"] for alert in alerts()] == ["files not merged"]
        await bench.until(is_up_to_date, look_s=5)
        await bench.until(lambda: not alerts(), 900, look_s=5)
        await rotate(10)

    run(story, nodes=1)


def evening_with_an_open_run():
    """A person starts a VM again before the run is closed, and the leader dies."""

    async def story(bench):
        await start(bench, OFFICE, "a", "b")
        jump(bench, 19)
        # The leader dies between a step and its note of the run's progress.
        with patch("controlplane.features.schedules.reconcilers.NoteProgress.decide"):
            await bench.until(lambda: not running(bench), 20)
            await asyncio.sleep(1)
            await bench.ended(await call(bench, act_on_vm, "a", VmAction.START))
            await change_leader(bench)
        await asyncio.sleep(15)
        assert len(await scheduled_operations(bench)) == 2, "an action was repeated"
        assert running(bench) == {"a"}

    run(story)


def test_new_leader_continues_a_run_without_repeating_its_steps():
    evening_with_an_open_run()


def test_planted_bug_of_an_action_repeated_after_a_leader_change_is_found():
    with (
        patch.object(steps, "last_power_request", lambda vm, now: vm.created_at),
        pytest.raises(AssertionError, match="an action was repeated"),
    ):
        evening_with_an_open_run()


def test_request_that_a_dead_agent_missed_is_not_delivered_the_next_day():
    async def story(bench):
        await start(bench, OFFICE, "web")
        node = node_of(bench, "web")
        node.crash_agent()
        jump(bench, 19)
        await bench.until(lambda: vm(bench, "web").request is not None, 6)
        jump(bench, 10)
        await asyncio.sleep(30)
        node.start_agent()
        await asyncio.sleep(30)
        assert [op.kind for op in await scheduled_operations(bench)] == ["vm.soft_shutdown"]
        assert running(bench) == {"web"}

    run(story)


def test_vm_that_a_person_stopped_after_the_backup_stays_off_after_a_restore():
    async def story(bench):
        await start(bench, OFFICE, "web")
        jump(bench, 19)
        await bench.until(lambda: vm(bench, "web").spec.power is Power.STOPPED, 20)
        disaster = Disaster(bench)
        backup = await disaster.back_up()
        await call(bench, act_on_vm, "web", VmAction.STOP)
        await disaster.strike(backup)
        await disaster.until_recovered()
        jump(bench, 7)
        await asyncio.sleep(10)
        assert not running(bench)

    run(story)

"""Tests when the mode ``auto`` begins runs: once in each window, and for hot nodes."""

from __future__ import annotations

from datetime import timedelta

import pytest
from msgspec.structs import replace

from controlplane.features.rebalance.commands.automatic import BeginAutomaticRun
from controlplane.features.rebalance.commands.requests import RequestRebalance
from controlplane.features.rebalance.reconcilers.automatic import RELIEF_PLANS_MAX
from controlplane.features.rebalance.sagas.rebalance import REBALANCING
from shared.errors import StateConflict
from shared.journals.rebalancing import RebalanceOrder
from shared.parts.cluster.rebalance_settings import RebalanceMode, Relief
from shared.parts.restores import Restored
from shared.parts.schedules import Weekday
from shared.parts.spec_parts import MigrationSpec
from shared.records.maintenance import MaintenanceRun, RunState
from tests.worlds.api.world import BORN, SYSTEM
from tests.worlds.features.balancer_world import BalancerWorld

NIGHTLY = RebalanceOrder(automatic=True)
PINNED = MigrationSpec(rebalance=False)


@pytest.fixture
def world() -> BalancerWorld:
    """Return an empty cluster under ``auto``, an hour before its window of two hours."""
    world = BalancerWorld()
    world.set(mode=RebalanceMode.AUTO, at=("13:00",), window_min=120)
    return world


def begun_at(world: BalancerWorld) -> list[str]:
    return [run.created_at.strftime("%a %H:%M") for run in world.runs]


async def test_one_run_begins_in_each_window_of_the_time_zone(world: BalancerWorld) -> None:
    world.add_vms(world.n1, 4)
    world.set(at=("14:00",), timezone="Europe/Berlin", days=(Weekday.SUNDAY, Weekday.TUESDAY))

    for _ in range(3):
        await world.pass_time(hours=4)
        world.clock.at += timedelta(hours=20)

    assert begun_at(world) == ["Sun 13:00", "Tue 13:00"]
    assert world.orders == [NIGHTLY, NIGHTLY]


async def test_a_new_leader_begins_no_second_run_in_a_window(world: BalancerWorld) -> None:
    world.add_vms(world.n1, 4)
    await world.pass_time(minutes=65)

    world.change_leader()
    await world.pass_time(hours=1)

    assert begun_at(world) == ["Sun 13:00"]


def test_a_repeated_request_for_a_window_is_refused(world: BalancerWorld) -> None:
    request = RequestRebalance(order=NIGHTLY, steps=REBALANCING.names, by=SYSTEM)
    begin = BeginAutomaticRun(request=request, settings=world.cluster.rebalance, window=BORN)
    world.apply(begin)
    world.end_run()

    with pytest.raises(StateConflict, match="has already run"):
        world.apply(begin)


async def test_a_new_leader_begins_a_missed_run_once_agents_have_connected(
    world: BalancerWorld,
) -> None:
    world.add_vms(world.n1, 4)
    world.clock.at += timedelta(hours=2)

    world.change_leader()
    await world.pass_time(minutes=10)

    assert begun_at(world) == ["Sun 14:02"]


@pytest.mark.parametrize("days", [1, 400, -1])
async def test_a_wrong_date_neither_repeats_nor_stops_later_runs(
    world: BalancerWorld, days: int
) -> None:
    world.add_vms(world.n1, 4)
    await world.pass_time(minutes=65)
    world.date.jump(timedelta(days=days))
    await world.pass_time(minutes=5)

    world.date.jump(timedelta(days=-days, minutes=-30))
    await world.pass_time(hours=1)
    assert len(world.runs) == 2

    world.clock.at += timedelta(days=2)
    await world.pass_time(minutes=5)
    assert len(world.runs) == 3


async def test_a_window_without_moves_writes_nothing(world: BalancerWorld) -> None:
    world.add_vms(world.n1, 2)
    world.add_vms(world.n2, 2)
    revision = world.state.revision

    await world.pass_time(hours=4)

    assert (world.runs, world.state.revision) == ([], revision)
    assert 8 <= world.plans <= 12


async def test_a_run_begins_later_in_the_window_once_vms_can_move(world: BalancerWorld) -> None:
    vms = world.add_vms(world.n1, 4, migration=PINNED)
    await world.pass_time(minutes=70)

    for vm in vms:
        world.put(replace(vm, spec=replace(vm.spec, migration=MigrationSpec())))
    await world.pass_time(minutes=20)

    assert begun_at(world) == ["Sun 13:15"]


async def test_the_night_waits_for_a_run_on_request(world: BalancerWorld) -> None:
    world.add_vms(world.n1, 4)
    world.apply(RequestRebalance(order=RebalanceOrder(), steps=REBALANCING.names, by=SYSTEM))
    await world.pass_time(minutes=90, ends=False)
    assert world.plans == 0

    await world.pass_time(minutes=5)

    assert world.orders == [RebalanceOrder(), NIGHTLY]


async def test_no_run_begins_if_auto_ends_during_its_plan(world: BalancerWorld) -> None:
    world.add_vms(world.n1, 4)
    await world.pass_time(minutes=59)
    world.while_planning = lambda: world.set(mode=RebalanceMode.OFF)

    with pytest.raises(StateConflict, match="rebalancing settings have changed"):
        await world.pass_time(minutes=1)

    assert not world.state.operations


@pytest.mark.parametrize("mode", [RebalanceMode.OFF, RebalanceMode.RECOMMEND])
async def test_other_modes_begin_no_run(world: BalancerWorld, mode: RebalanceMode) -> None:
    world.add_vms(world.n1, 4)
    world.cpu_use.hot = (world.n1,)
    world.set(mode=mode)

    await world.pass_time(hours=2)

    assert world.runs == []


async def test_no_run_begins_while_a_restore_settles(world: BalancerWorld) -> None:
    world.add_vms(world.n1, 4)
    world.put(replace(world.cluster, restored=Restored(backup_at=BORN, at=BORN, recovering=True)))

    await world.pass_time(hours=2)

    assert (world.runs, world.plans) == ([], 0)


async def test_the_night_waits_for_a_rolling_update(world: BalancerWorld) -> None:
    world.add_vms(world.n1, 4)
    run = MaintenanceRun(id="run-1", name="roll-1", created_at=BORN, updated_at=BORN, by="ada")
    world.put(run)
    await world.pass_time(minutes=70)
    assert not world.runs

    world.put(replace(run, state=RunState.SUCCEEDED))
    await world.pass_time(minutes=10)
    assert len(world.runs) == 1


async def test_the_night_waits_after_the_loss_of_a_node(world: BalancerWorld) -> None:
    world.add_vms(world.n1, 4)
    world.put(replace(world.cluster, node_lost_at=BORN + timedelta(minutes=55)))

    await world.pass_time(minutes=80)

    assert begun_at(world) == ["Sun 13:10"]


@pytest.fixture
async def hot(world: BalancerWorld) -> BalancerWorld:
    """Return a cluster whose n1 has just become hot, at 13:00 and far from any window."""
    world.set(at=("01:00",))
    world.add_vms(world.n1, 4, cpus=0.97)
    await world.pass_time(hours=1)
    world.cpu_use.hot = (world.n1,)
    return world


async def test_a_hot_node_is_relieved_again_half_an_hour_after_its_run_ended(
    hot: BalancerWorld,
) -> None:
    await hot.pass_time(minutes=20, ends=False)
    hot.end_run()
    await hot.pass_time(minutes=40)

    assert hot.orders == [RebalanceOrder(relieves=hot.n1, automatic=True)] * 2
    assert begun_at(hot) == ["Sun 13:01", "Sun 13:51"]


async def test_a_new_leader_waits_for_the_effect_of_the_last_relief(hot: BalancerWorld) -> None:
    await hot.pass_time(minutes=2)

    hot.change_leader()
    await hot.pass_time(minutes=40)

    assert begun_at(hot) == ["Sun 13:01", "Sun 13:33"]


async def test_a_resting_node_holds_up_no_other_relief(hot: BalancerWorld) -> None:
    third = hot.add_node("n3")
    hot.add_vms(third, 4, cpus=0.97)
    hot.cpu_use.hot = (hot.n1, third)

    await hot.pass_time(minutes=5)

    assert sorted(order.relieves for order in hot.orders) == sorted((hot.n1, third))


async def test_relief_can_be_switched_off(hot: BalancerWorld) -> None:
    hot.set(relief=Relief.OFF)

    await hot.pass_time(hours=1)

    assert hot.runs == []


async def test_a_cluster_of_hot_nodes_gets_no_run_and_few_plans(hot: BalancerWorld) -> None:
    others = [hot.n2, *(hot.add_node(f"n{number}") for number in range(3, 6))]
    for node_id in others:
        hot.add_vms(node_id, 4, cpus=0.97)
    hot.cpu_use.hot, hot.plans = (hot.n1, *others), 0

    await hot.pass_time(minutes=1)
    assert hot.plans <= RELIEF_PLANS_MAX + 1
    await hot.pass_time(minutes=29)

    assert hot.runs == []
    assert 2 * 5 <= hot.plans <= 2 * 5 + 1

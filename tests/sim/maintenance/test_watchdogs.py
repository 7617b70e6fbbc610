"""Rolling updates of nodes with watchdogs, whose reboots are hard resets."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from shared.derived.watchdogs import PARTNER_UPDATED, watchdog_standing
from shared.parts.node_power import WatchdogState
from shared.records.maintenance import MaintenanceRun, RunOptions, RunState
from tests.sim.maintenance.by_hand import bring_back, stage, start_run, take_down, until_released
from tests.sim.watchdog.harness import PROOF_S, WatchdogBench, with_watchdogs
from tests.worlds.sim.node_loss import node_of


@pytest.mark.parametrize(
    ("shape", "at_once", "stays_armed"),
    [
        ({"nodes": 2, "arbiter": True}, 1, False),
        pytest.param({"nodes": 3}, 1, False, marks=pytest.mark.long),
        pytest.param({"nodes": 3}, 2, False, marks=pytest.mark.long),
        pytest.param({"nodes": 3, "arbiter": True}, 1, True, marks=pytest.mark.long),
        pytest.param({"nodes": 6}, 2, True, marks=pytest.mark.long),
    ],
)
def test_no_node_is_reset_and_all_arm_again(
    shape: dict[str, Any], at_once: int, stays_armed: bool
) -> None:
    async def story(bench: WatchdogBench) -> None:
        names = list(bench.cluster.nodes)
        await start_run(bench, *names, options=RunOptions(at_once=at_once))
        for first in range(0, len(names), at_once):
            turn = names[first : first + at_once]
            for name in turn:
                await until_released(bench, name)
            for name in turn:
                bench.cluster.nodes[name].lose_power()
            await asyncio.sleep(PROOF_S)
            assert watchdog_standing(bench.record(node_of(bench).name)) == (
                (WatchdogState.ARMED, "")
                if stays_armed
                else (WatchdogState.PAUSED, PARTNER_UPDATED)
            )
            await asyncio.gather(*(bring_back(bench, name) for name in turn))
        await bench.until_state(node_of(bench).name, WatchdogState.ARMED)
        await asyncio.sleep(5)
        states = {watchdog_standing(bench.record(name))[0] for name in names}
        assert states == {WatchdogState.ARMED, WatchdogState.IDLE}
        assert bench.watchdogs.resets == []
        kinds = {event.kind for event in bench.events}
        assert not kinds & {"node.off", "node.not_switched_off", "node.watchdog_failed"}

    with_watchdogs(story, **shape)


@pytest.mark.long
def test_another_node_fails_over_during_an_update() -> None:
    async def story(bench: WatchdogBench) -> None:
        lost = node_of(bench)
        await take_down(bench, bench.partners(lost.name)[0])
        lost.lose_power()
        await bench.until(lambda: bool(bench.runners()))

    with_watchdogs(story, nodes=4)


@pytest.mark.long
def test_armed_node_that_is_unreachable_stops_the_run_and_is_not_reset() -> None:
    async def story(bench: WatchdogBench) -> None:
        away = node_of(bench)
        away.crash_agent()
        partner = bench.partners(away.name)[0]
        run_id = await start_run(bench, partner, options=RunOptions(healthy_within_s=60))
        state = bench.cluster.context().state
        await bench.until(lambda: state.find(MaintenanceRun, run_id).state is RunState.STOPPED)
        assert f"{away.name} is unreachable" in state.find(MaintenanceRun, run_id).reason
        await bench.until(lambda: stage(bench, partner) is None)
        assert bench.watchdogs.resets == []

    with_watchdogs(story)

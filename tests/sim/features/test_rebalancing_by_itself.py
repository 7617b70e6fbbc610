"""The settings ``rebalance.…`` in the simulated cluster, with its leader's loops and sagas."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from controlplane.commands.cluster.settings import SettingsPatch
from controlplane.services.checks.findings import list_findings
from controlplane.services.history.operations import cancel_operation
from shared.journals.rebalancing import REBALANCE
from shared.parts.cluster.rebalance_settings import RebalanceMode, RebalancePatch
from shared.parts.spec_parts import PlacementSpec
from tests.sim.bench import Bench
from tests.sim.cluster import ADMIN
from tests.sim.components.process import adopt_by_context
from tests.sim.faults.processes import start_agent
from tests.sim.virtual_loop import run_virtual
from tests.worlds.sim.rebalance_saga import configure, fill, spread

DAY_S = 86_400.0


def run(story: Callable[[Bench], Awaitable[None]], **settings: int) -> None:
    async def main() -> None:
        bench = Bench(kvm=True, **settings)
        try:
            await story(bench)
        finally:
            await bench.cluster.stop()

    run_virtual(main(), adopt_by_context)


async def open_window(bench: Bench) -> None:
    """Go on by two days, after which no VM rests, to a window of ``auto``."""
    for host in ("", *bench.cluster.replicas, *bench.cluster.nodes):
        bench.cluster.host_clock(host).date_off_s += 2 * DAY_S
    night = RebalancePatch(mode=RebalanceMode.AUTO, at=("00:00",))
    await configure(bench, SettingsPatch(rebalance=night))


def open_runs(bench: Bench) -> list[str]:
    operations = bench.cluster.context().state.operations.values()
    return [each.record.id for each in operations if each.record.kind == REBALANCE]


def test_the_night_evens_the_cluster_out() -> None:
    async def story(bench: Bench) -> None:
        await fill(bench, 4)
        await open_window(bench)

        await bench.until(lambda: spread(bench) == [2, 2] and not open_runs(bench), 300, 1)
        await bench.settled()

    run(story)


@pytest.mark.long
def test_a_cancelled_night_is_not_begun_again_by_a_new_leader() -> None:
    async def story(bench: Bench) -> None:
        await fill(bench, 6)
        await open_window(bench)
        await bench.until(lambda: bool(bench.on_the_move()), 300, 0.05)
        await cancel_operation(bench.cluster.context(), ADMIN, *open_runs(bench))
        await bench.until(lambda: not open_runs(bench))

        (replica,) = bench.cluster.replicas.values()
        replica.crash()
        replica.start()
        await asyncio.sleep(400)

        assert spread(bench) == [1, 5]

    run(story)


@pytest.mark.long
def test_all_replicas_give_the_same_advice() -> None:
    async def story(bench: Bench) -> None:
        home = next(iter(bench.cluster.nodes.values()))
        home.labels = {"zone": "a"}
        await bench.start(placement=PlacementSpec(node_labels=home.labels))
        home.labels = {}
        home.crash_agent()
        start_agent(home)
        await asyncio.sleep(20)
        # A change of the mode brings the next plan forward.
        for mode in (RebalanceMode.OFF, RebalanceMode.RECOMMEND):
            await configure(bench, SettingsPatch(rebalance=RebalancePatch(mode=mode)))
        await asyncio.sleep(70)

        details = []
        for name, replica in bench.cluster.replicas.items():
            assert replica.process is not None
            context = bench.cluster.control_plane(name).context()
            found = await replica.process.spawn(list_findings(context, ADMIN), "doctor")
            details += [each.detail for each in found.items if each.code == "rebalance_recommended"]

        assert details == [details[0]] * 3
        assert "web-1 on node-1" in details[0]

    run(story, replicas=3)

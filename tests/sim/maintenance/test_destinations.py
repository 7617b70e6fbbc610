"""The migrations of a rolling update avoid nodes that are still due, as its plan does."""

from __future__ import annotations

import pytest

from controlplane.services.node.nodes import set_cordon
from controlplane.services.schemas.requests import CordonOrder
from shared.parts.placement_policies import PlacementPolicy
from shared.parts.spec_parts import GroupRule, PlacementSpec
from shared.records.maintenance import RunOptions
from tests.sim.bench import ADMIN, Bench, run
from tests.sim.maintenance.planned_roll import add_guest, roll_as_planned

DUE = ("node-2", "node-3", "node-4")


@pytest.mark.parametrize("together", [False, True])
def test_each_guest_migrates_once_while_a_node_is_not_due(together: bool) -> None:
    """Packing would choose the last node, and two drains need more slots than node-1 has."""

    async def story(bench: Bench) -> None:
        await bench.cluster.start()
        await bench.cluster.until_ready()
        for name in DUE:
            await open_only(bench, name)
            rules = (GroupRule(group=name, hard=True),) * together
            placement = PlacementSpec(affinity=rules, policy=PlacementPolicy.PACK)
            for number in range(3):
                await add_guest(bench, f"of-{name}-{number}", placement=placement)
        await open_only(bench, *bench.cluster.nodes)
        rolled = await roll_as_planned(bench, RunOptions(at_once=2), DUE)
        assert sorted(rolled.moves) == sorted(rolled.planned)
        assert sorted(rolled.moves) == [(name, "node-1") for name in sorted(bench.places())]

    run(story, nodes=4)


async def open_only(bench: Bench, *names: str) -> None:
    context = bench.cluster.context()
    for name in bench.cluster.nodes:
        await set_cordon(context, ADMIN, name, CordonOrder(), cordoned=name not in names)

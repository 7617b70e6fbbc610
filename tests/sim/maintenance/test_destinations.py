"""The migrations of a rolling update prefer updated nodes, as its plan does."""

from __future__ import annotations

from collections import Counter

import pytest

from shared.parts.spec_parts import GroupRule, PlacementSpec
from shared.records.maintenance import RunOptions
from tests.sim.bench import Bench, run
from tests.sim.maintenance.planned_roll import add_guest, roll_as_planned


@pytest.mark.parametrize("together", [False, True])
def test_only_the_guests_of_the_first_node_migrate_twice(together: bool) -> None:
    async def story(bench: Bench) -> None:
        await bench.cluster.start()
        await bench.cluster.until_ready()
        # More than a node's migration slots, and so much that an updated node gets the fullest.
        for number in range(9):
            rules = (GroupRule(group=f"g{number % 3}", hard=True),) * together
            memory_mib = 1024 if number % 3 == 1 else 256
            await add_guest(bench, f"vm-{number}", memory_mib, PlacementSpec(affinity=rules))
        before = bench.places()
        rolled = await roll_as_planned(bench, RunOptions())
        first = rolled.plan.nodes[0].node.name
        expected = {name: 1 + (node == first) for name, node in before.items()}
        assert Counter(name for name, _ in rolled.moves) == expected
        assert Counter(name for name, _ in rolled.planned) == expected

    run(story, nodes=3)

"""Shares the fixtures of ``tests/sim/core/test_fencing.py``."""

from __future__ import annotations

from collections.abc import Iterable

from tests.sim.bench import Bench
from tests.sim.components.power import GivePower

# From a node's death until its VM runs elsewhere.
BACK_LIMIT_S = 60.0


async def give_devices(bench: Bench) -> None:
    leading = bench.cluster.leading()
    assert leading is not None
    for node_id in list(leading.state.nodes):
        await leading.leader.apply(GivePower(node_id), 5.0)


def cut_off(bench: Bench, nodes: Iterable[str], others: Iterable[str]) -> None:
    for node in nodes:
        for other in others:
            if node != other:
                bench.cluster.network.cut(node, other)
                bench.cluster.network.cut(other, node)

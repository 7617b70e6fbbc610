"""Reads the nodes' quarter hours of the last four weeks from all replicas."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping

import numpy as np

from controlplane.features.forecast.amounts import group_of
from controlplane.features.forecast.cpu_use import (
    QUARTER_S,
    QUARTERS,
    CpuUseOfNodes,
    NodeUse,
    cpu_use_of,
)
from controlplane.features.forecast.services.cache import ForecastCache
from controlplane.services.context import Context
from controlplane.telemetry.points import FIGURES, MINUTE_S, Points
from shared.records.ledger import Room, seconds_of

# Each node's four weeks are 150 kB. Of more nodes, so many stand for all.
NODES_MAX = 200
NODES_AT_ONCE = 8
# A figure of a few minutes shows a burst, not a quarter hour.
COVERED_S_MIN = QUARTER_S / 3

_QUARTER_MIN = QUARTER_S // MINUTE_S
_CPU_COLUMN = FIGURES.index("cpu_percent")


async def cpu_use(
    context: Context, capacity: Room, by: str, groups: Collection[str]
) -> tuple[CpuUseOfNodes, ...]:
    """Return the CPU use of some groups of nodes, up to the last whole quarter hour."""
    first = seconds_of(context.clock.now()) // QUARTER_S - QUARTERS
    cpus = {
        node.id: inventory.cpus
        for node in capacity[:: -(-len(capacity) // NODES_MAX) or 1]
        if (stored := context.state.nodes.get(node.id)) is not None
        and (inventory := stored.record.inventory) is not None
    }
    question = (first, tuple(cpus.items()))
    read = await context.ports[ForecastCache].cpu_use.get(
        question, lambda: _read(context, cpus, first)
    )

    def add_up() -> tuple[CpuUseOfNodes, ...]:
        members: dict[str, list[str]] = {group: [] for group in sorted(groups)}
        for node in capacity:
            members.get(group_of(node.labels, by), []).append(node.id)
        return tuple(
            cpu_use_of(group, len(ids), [read[each] for each in ids if each in read], first)
            for group, ids in members.items()
            if ids
        )

    return await context.offload(add_up)


async def _read(context: Context, cpus: Mapping[str, int], first: int) -> dict[str, NodeUse]:
    ids, found = list(cpus), {}
    for start in range(0, len(ids), NODES_AT_ONCE):
        part = ids[start : start + NODES_AT_ONCE]
        asked = (context.figures.points(each, first * QUARTER_S, _QUARTER_MIN) for each in part)
        for node_id, points in zip(part, await asyncio.gather(*asked), strict=True):
            found[node_id] = _use_of(points, cpus[node_id], first)
    return found


def _use_of(points: Points, cpus: int, first: int) -> NodeUse:
    places = points.minutes // _QUARTER_MIN - first
    counts = (places >= 0) & (places < QUARTERS) & (points.covered_s >= COVERED_S_MIN)
    used = np.full(QUARTERS, np.nan)
    used[places[counts]] = points.means[counts, _CPU_COLUMN] / 100
    return NodeUse(cpus, used)

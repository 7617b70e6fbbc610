"""Finds the busiest quarter hours of some nodes. CPU use is not forecast: nothing beat its mean."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime

import numpy as np
from msgspec import Struct

from controlplane.features.forecast.simulation import Floats
from shared.records.ledger import DAY_S, moment_of

QUARTER_S = 900
QUARTERS = 28 * DAY_S // QUARTER_S
BUSIEST_SHOWN = 3
# A quarter hour with figures for less of the CPUs says too little about all of them.
COVERED_PART_MIN = 0.5


class NodeUse(Struct, frozen=True):
    """``used`` has the busy CPUs of a node in each quarter hour; NaN without figures."""

    cpus: int
    used: Floats


class BusyQuarter(Struct, frozen=True, kw_only=True):
    """The mean CPU use of the nodes in the 15 minutes starting ``at``."""

    at: datetime
    percent: float


class CpuUseOfNodes(Struct, frozen=True, kw_only=True):
    """The CPU use of the last four weeks; ``busiest`` are on different days, the highest first.

    It covers ``nodes_read`` of the ``nodes``, in the ``hours`` that have metrics.
    """

    group: str
    nodes: int
    nodes_read: int
    hours: float = 0.0
    mean_percent: float | None = None
    busiest: tuple[BusyQuarter, ...] = ()


def cpu_use_of(group: str, nodes: int, read: Sequence[NodeUse], first: int) -> CpuUseOfNodes:
    """Return the use of a group; ``first`` is the number of the first quarter hour since 1970."""
    used = np.array([each.used for each in read]).reshape(len(read), QUARTERS)
    cpus = np.array([each.cpus for each in read]).reshape(-1, 1) * np.isfinite(used)
    # A node counts from its first figure on: one that is new hides no week before it.
    expected = np.maximum.accumulate(cpus, axis=1).sum(axis=0)
    covered = cpus.sum(axis=0)
    known = np.flatnonzero((covered > 0) & (covered >= COVERED_PART_MIN * expected))
    if not len(known):
        return CpuUseOfNodes(group=group, nodes=nodes, nodes_read=len(read))
    percent = 100 * np.nansum(used, axis=0)[known] / covered[known]
    by_day: dict[int, BusyQuarter] = {}
    for place in np.argsort(-percent, kind="stable").tolist():
        at_s = (first + int(known[place])) * QUARTER_S
        busy = BusyQuarter(at=moment_of(at_s), percent=round(float(percent[place]), 1))
        by_day.setdefault(at_s // DAY_S, busy)
        if len(by_day) == BUSIEST_SHOWN:
            break
    return CpuUseOfNodes(
        group=group,
        nodes=nodes,
        nodes_read=len(read),
        hours=len(known) * QUARTER_S / 3600,
        mean_percent=round(float(percent.mean()), 1),
        busiest=tuple(by_day.values()),
    )

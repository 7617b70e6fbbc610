"""Keeps how busy each node is, for the choice among nodes.

Each replica reads it every ten seconds from the figures that agents send to it, and exchanges it
with the leader. A node without new figures is left out after half a minute. No clocks are compared:
a figure is new if its date has changed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping

from controlplane.telemetry.windows import Rates, Windows

# Passes after which a node without new figures is left out.
PASSES_RETAINED = 3
# Nodes read before other tasks run: a few milliseconds.
YIELD_EVERY = 500


class NodeLoads:
    """``mine`` are the nodes whose agents send their figures to this replica, and ``all`` those of
    the other replicas as well. Both are replaced and never changed.
    """

    name = "node-loads"
    period_s = 10.0

    def __init__(self, windows: Windows, cpus: Callable[[], Mapping[str, int]]) -> None:
        """``cpus`` returns the number of CPUs of each node by its id."""
        self._windows = windows
        self._cpus = cpus
        self._dates: dict[str, float] = {}
        # By node: the pass in which its last figure came, and the figure.
        self._known: dict[str, tuple[int, float]] = {}
        self._passes = 0
        self.mine: dict[str, float] = {}
        self.all: dict[str, float] = {}

    async def reconcile(self) -> None:
        """Read the latest figures of all nodes that have new ones."""
        dates: dict[str, float] = {}
        mine: dict[str, float] = {}
        for number, (node_id, cpus) in enumerate(self._cpus().items(), start=1):
            rates = self._windows.latest(node_id)
            if rates is not None:
                dates[node_id] = rates.at
                if rates.at != self._dates.get(node_id):
                    mine[node_id] = busy_part(rates, cpus)
            if number % YIELD_EVERY == 0:
                await asyncio.sleep(0)
        self._dates, self.mine = dates, mine
        self._passes += 1
        self.take(mine)

    def take(self, loads: Mapping[str, float]) -> None:
        """Take over newer figures, also from another replica."""
        self._known |= {node_id: (self._passes, busy) for node_id, busy in loads.items()}
        oldest = self._passes - PASSES_RETAINED
        self._known = {node_id: each for node_id, each in self._known.items() if each[0] > oldest}
        self.all = {node_id: busy for node_id, (_, busy) in self._known.items()}


def busy_part(rates: Rates, cpus: int) -> float:
    """Return how busy a node is, from 0 to 1.

    That is the part of its CPUs that is in use, or of the time in which something waited for CPU,
    memory or I/O (PSI), whichever is largest.
    """
    percent = max(
        rates.cpu_percent / max(1, cpus),
        rates.cpu_pressure_percent,
        rates.memory_pressure_percent,
        rates.io_pressure_percent,
    )
    return round(min(percent, 100.0) / 100.0, 3)

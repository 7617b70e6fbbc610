"""Shares the fixtures of ``tests/unit/features/alerts/reconcilers/test_alerts.py``."""

from __future__ import annotations

from datetime import timedelta
from typing import Any, TypeVar, cast

import pytest

from controlplane.commands.transaction import Command
from controlplane.features.alerts.reconcilers.alerts import RecordAlerts
from controlplane.features.alerts.watch import AlertWatch
from controlplane.telemetry.figure_table import FigureTable
from shared.records.alerts import Alert
from shared.records.cluster import Cluster
from shared.runtime.executor import inline
from tests.worlds.core.term_parts import term_parts
from tests.worlds.core.world import BORN, CELL, CoreWorld

R = TypeVar("R")
POLL_S = 15.0
OF_NODE = ("node", "node_id")


class Replica:
    """One replica's watch over the shared records; ``figures`` are what it finds by itself."""

    def __init__(self, world: CoreWorld) -> None:
        self.world = world
        self.figures: dict[str, FigureTable] = {}
        self.watch = AlertWatch(lambda: self.figures, self.alerts, world.clock, inline)

    def alerts(self) -> list[Alert]:
        return [stored.record for stored in self.world.state.all_of(Alert)]

    def sees(self, name: str, **nodes: float) -> None:
        """Replace one figure of nodes, by their names."""
        rows = {(node, f"node-{node}"): value for node, value in nodes.items()}
        self.figures = {**self.figures, name: FigureTable(OF_NODE, rows)}

    def sees_cell(self, name: str, value: float) -> None:
        self.figures = {**self.figures, name: FigureTable((), {(): value})}


class Leader(Replica):
    """A replica that leads since now; ``connected`` are the agents that it has heard."""

    def __init__(self, world: CoreWorld, *, connected: bool = True) -> None:
        super().__init__(world)
        self.connected = connected
        self.submitted: list[Command[Any]] = []
        self.followers: list[Replica] = []
        this = cast(Any, self)
        self.loop = RecordAlerts(
            term_parts(applier=this, state=world.state, sessions=this, clock=world.clock),
            self.watch,
        )

    def greeted(self, node_id: str) -> bool:
        return self.connected

    async def submit(self, command: Command[R]) -> R:
        self.submitted.append(command)
        return self.world.apply(command)

    async def run(self, seconds: float) -> None:
        """Let time pass, with a new look every 15 s on all replicas."""
        for _ in range(int(seconds / POLL_S)):
            self.world.clock.at += timedelta(seconds=POLL_S)
            for follower in self.followers:
                follower.figures = dict(follower.figures)
                await follower.watch.reconcile()
                self.watch.take("r2", follower.watch.mine)
            self.figures = dict(self.figures)
            await self.watch.reconcile()
            await self.loop.reconcile()

    def firing(self) -> list[tuple[str, dict[str, str]]]:
        return [(each.rule, each.labels) for each in self.alerts() if each.resolved_at is None]


@pytest.fixture
def world() -> CoreWorld:
    made = CoreWorld()
    made.state.put(Cluster(id="cluster-1", cell=CELL, epoch=1, created_at=BORN), 1)
    return made

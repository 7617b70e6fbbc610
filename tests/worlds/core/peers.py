"""Shares the fixtures of ``tests/unit/core/sessions/test_peers.py``."""

from __future__ import annotations

import asyncio
from typing import Any

from controlplane.commands.transaction import Command
from controlplane.features.alerts.watch import AlertWatch
from controlplane.images.contents import ImageContents
from controlplane.images.settings import ImageSettings
from controlplane.reconcilers.cluster.history import CopyHistory
from controlplane.services.console_tickets import ConsoleTickets
from controlplane.sessions.peer_messages import AgentList, PeerAnswer, PeerRequest
from controlplane.sessions.peer_reads import PeerReads
from controlplane.sessions.peers import PeerAnswers
from controlplane.store.history import History
from controlplane.telemetry.cpu_week import CpuWeek, WeekFiles
from controlplane.telemetry.figure_table import FigureTable
from controlplane.telemetry.metrics_history import MetricsHistory
from controlplane.telemetry.node_loads import NodeLoads
from controlplane.telemetry.point_files import PointMemory
from controlplane.telemetry.progress import ProgressBoard
from controlplane.telemetry.windows import Windows
from shared.errors import Disconnected, NoLeader
from shared.messages.queries import Query
from shared.records.history_entries import Event
from shared.runtime.executor import inline
from shared.transport.tls import Identity, ProcessRole
from tests.sim.components.image_disk import ImageDisk
from tests.worlds.core.world import BORN, CELL, CoreWorld, HandClock


class Replica:
    """One replica as its peers see it; ``peers`` are those that it asks itself."""

    answers = PeerAnswers

    def __init__(self, name: str, *, leads: bool = False, windows: Windows | None = None) -> None:
        self.name = name
        self.core = CoreWorld()
        self.state = self.core.state
        self.leads = leads
        self.can_write = True
        self.history = History(None, inline)
        self.windows = Windows() if windows is None else windows
        self.progress = ProgressBoard(HandClock())
        self.images = ImageDisk()
        self.tickets = ConsoleTickets()
        self.agents = AgentList(name="1", versions={"node-1": "0.2.0"})
        self.peers: dict[str, Replica | None] = {}
        self.loads = NodeLoads(self.windows, lambda: {"node-1": 1})
        self.clock = HandClock()
        self.figures: dict[str, FigureTable] = {}
        self.metrics_history = MetricsHistory(self.windows, PointMemory(), inline, self.clock)
        self.alert_watch = AlertWatch(lambda: self.figures, tuple, self.clock, inline)
        self.week_disk = PointMemory()
        files = WeekFiles(self.week_disk, inline)
        self.cpu_week = CpuWeek(
            self.state, self.windows, files, self.clock, inline, lambda: [*self.peers], lambda: True
        )
        self.server = self.answers(
            CELL,
            self,
            self.state,
            self.history,
            self.windows,
            self.metrics_history,
            self.progress,
            lambda: self.agents,
            ImageContents(self.images, inline, ImageSettings()),
            self.tickets.redeem,
            self.loads,
            self.alert_watch,
            lambda: self.can_write,
            self.cpu_week,
            lambda _day: asyncio.sleep(0, b""),
        )
        self.reads = PeerReads(
            self.windows, self.metrics_history, lambda: tuple(self.peers), self.call
        )
        self.copy = CopyHistory(self.state, self.history, self.reads)

    async def apply(self, command: Command[Any], limit_s: float) -> Any:
        if not self.leads:
            raise NoLeader("not here")
        return self.core.apply(command)

    async def ask(self, node_id: str, query: Query) -> bytes:
        return node_id.encode()

    async def call(self, address: str, request: PeerRequest, limit_s: float) -> PeerAnswer:
        peer = self.peers[address]
        if peer is None:
            raise Disconnected("it is down")
        return await peer.server.answer(request, Identity(CELL, ProcessRole.REPLICA, self.name))

    def events(self, first: int, last: int) -> None:
        """Have these entries of history in etcd's part, and no others."""
        self.state.history.clear()
        for seq in range(first, last + 1):
            self.state.put_history(event(seq))


def event(seq: int) -> Event:
    return Event(seq=seq, id=f"event-{seq}", kind="k", object="o", at=BORN, by="b")

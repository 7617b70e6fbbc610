"""A cell without etcd whose leaders send to one real sink; its history is a real one."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from datetime import timedelta
from inspect import isawaitable
from typing import Any, cast

from msgspec import Struct

from controlplane.commands.transaction import Command, Transaction
from controlplane.features.alerts.settings import AlertSettings
from controlplane.features.webhooks.port import NoWebhooks
from controlplane.features.webhooks.reconcilers.dispatcher import sender_for
from controlplane.features.webhooks.reconcilers.sender import Sender, SenderDependencies
from controlplane.features.webhooks.sink_secret import with_sink_password
from controlplane.features.webhooks.sink_transport import NetworkSinks
from controlplane.reconcilers.term_parts import TermParts
from controlplane.registry import default_ports
from controlplane.store.history import History
from controlplane.store.history_reader import HistoryReader, NoPeers
from shared.errors import LeadershipLost
from shared.records.cluster import Cluster
from shared.records.event_sinks import STREAM_BYTES, STREAM_DAYS, EventSink, SinkType
from shared.records.webhooks import Position, Positions
from shared.runtime.executor import inline
from tests.outbound.sink_servers import PASSWORD, USER, Nats, Server
from tests.sim.components.encryptor import PlainEncryptor
from tests.worlds.core import world
from tests.worlds.core.world import BORN, CELL, CoreWorld

STREAM = "bus"
WAIT_LIMIT_S = 60.0


class Do(Struct):
    decide: Callable[[Transaction], object]


class Lease:
    """Stands for the applier of a term."""

    is_lost = False

    async def submit(self, command: Command[Any]) -> None:
        if self.is_lost:
            raise LeadershipLost("another replica leads")


class SinkWorld(CoreWorld):
    """``skipped`` is added to its clock."""

    def __init__(self, server: Server, password: str = PASSWORD, **fields: Any) -> None:
        super().__init__()
        self.skipped = timedelta()
        self.clock.now = lambda: BORN + self.skipped  # type: ignore[method-assign]
        self.state.put(Cluster(id="cluster-1", cell=CELL, created_at=BORN), 1)
        self.history = History(None, inline)
        self.wire = NetworkSinks(AlertSettings(hosts=(server.origin,), ca=server.ca))
        given: dict[str, Any] = {"name": "out", "url": server.url, "type": SinkType(server.scheme)}
        if isinstance(server, Nats):
            given |= {"stream": STREAM, "max_bytes": STREAM_BYTES, "max_days": STREAM_DAYS}
            given |= {"user": USER}
        start = Position(self.state.last_seq, BORN)
        sink = EventSink(id="event-sink-1", created_at=BORN, start=start, **given | fields)
        self.sink = with_sink_password(PlainEncryptor(), sink, password)

    def happen(self, count: int = 1, kind: str = "vm.changed", **data: Any) -> list[int]:
        """Add events, and return their ``seq``."""
        first, tenant = self.state.last_seq + 1, data.pop("tenant", "red")

        def add(transaction: Transaction) -> None:
            for _ in range(count):
                transaction.event(kind, "vm-1", world.USER, tenant=tenant, **data)

        self.apply(Do(add))
        return list(range(first, self.state.last_seq + 1))

    def note(self, sender: Sender) -> None:
        """Record a sender's position, as the leader does each second."""
        self.state.put(Positions(of={self.sink.id: sender.position()}), self.state.revision)

    def sender(self, lease: Lease | None = None, cell: str = CELL) -> Sender:
        applier, nothing = cast("Any", lease or Lease()), cast("Any", None)
        parts = (self.clock, self.ids, inline, random.Random(1), nothing, PlainEncryptor())
        outside = SenderDependencies(
            reader=HistoryReader(self.state, self.history, NoPeers()),
            webhooks=NoWebhooks(),
            sinks=self.wire,
            cell=cell,
            console=str,
        )
        return sender_for(
            TermParts(applier, self.state, nothing, *parts, default_ports()), outside, self.sink
        )

    @asynccontextmanager
    async def leader(self, lease: Lease | None = None, cell: str = CELL) -> AsyncIterator[Sender]:
        sender = self.sender(lease, cell)
        task = asyncio.create_task(sender.run())
        try:
            yield sender
        finally:
            task.cancel()
            await asyncio.wait([task])
            assert task.cancelled(), task.exception()

    async def caught_up(self, sender: Sender) -> None:
        def look() -> bool:
            return sender.position().seq == self.state.last_seq and sender.outage.last is None

        try:
            await wait_for(look)
        except TimeoutError:
            raise AssertionError(f"it is at {sender.position()}: {sender.outage.last}") from None


async def trouble_of(sender: Sender) -> str:
    await wait_for(lambda: sender.outage.last)
    return str(sender.outage.last)


async def wait_for(look: Callable[[], object | Awaitable[object]]) -> None:
    async with asyncio.timeout(WAIT_LIMIT_S):
        while not (await found if isawaitable(found := look()) else found):  # noqa: ASYNC110
            await asyncio.sleep(0.01)

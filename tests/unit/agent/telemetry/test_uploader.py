"""The outbox's way to a replica: in order, repeated until acknowledged, backing off."""

from __future__ import annotations

import asyncio
import random
from datetime import UTC, datetime

import pytest

from agent.telemetry.sample_buffer import SampleBuffer
from agent.telemetry.span_buffer import SpanBuffer
from agent.telemetry.uploader import RECONNECT_BACKOFF, SEND_GRID_S, SampleUploader
from shared.derived.problems import problem_of
from shared.errors import Disconnected, Forbidden
from shared.messages.samples import Sample
from shared.messages.telemetry import Batch, BatchSeen, TelemetryHello, TelemetryRefused
from shared.runtime.rendezvous import in_order
from shared.runtime.spans import below, span
from tests.worlds.agent.agent_world import StillClock
from tests.worlds.agent.pipes import PipeEnd, pipe

pytestmark = pytest.mark.virtual_clock

HELLO = TelemetryHello(node_name="n1", node_id="node-1", incarnation="i1")


class Site:
    def __init__(self) -> None:
        self.outbox = SampleBuffer(1.0)
        self.spans = SpanBuffer()
        self.dialled: list[float] = []
        self.addresses: list[str] = []
        self.refusing = False
        self.joined = True
        self.streams: asyncio.Queue[PipeEnd] = asyncio.Queue()
        self.telemetry = SampleUploader(
            ("r1:8444", "r2:8444"),
            self._dial,
            self.outbox,
            lambda: HELLO if self.joined else None,
            StillClock(),
            random.Random(1),
            self.spans,
        )
        self.running = asyncio.ensure_future(self.telemetry.run())

    async def _dial(self, address: str) -> PipeEnd:
        self.dialled.append(asyncio.get_running_loop().time())
        self.addresses.append(address)
        if self.refusing:
            raise Disconnected("nobody listens")
        ours, theirs = pipe()
        self.streams.put_nowait(theirs)
        return ours

    async def accept(self) -> PipeEnd:
        async with asyncio.timeout(600):
            stream = await self.streams.get()
        assert await stream.receive() == HELLO
        return stream

    def sample(self) -> None:
        self.outbox.add([Sample(object="node-1", at=1.0)])
        self.outbox.close_batch()


async def test_unacknowledged_samples_are_sent_again_after_a_reconnect() -> None:
    it = Site()
    for _ in range(3):
        it.sample()
    stream = await it.accept()
    assert [(await stream.expect(Batch)).number for _ in range(3)] == [1, 2, 3]
    await stream.send(BatchSeen(number=2))
    await asyncio.sleep(1)
    await stream.close()

    stream = await it.accept()
    assert (await stream.expect(Batch)).number == 3
    assert len(it.outbox) == 1


@pytest.mark.parametrize("late_s", [0.001, 0.02, 0.049])
async def test_batches_leave_at_the_same_moments_on_all_nodes(
    monkeypatch: pytest.MonkeyPatch, late_s: float
) -> None:
    monkeypatch.setattr(StillClock, "now", lambda _: datetime.fromtimestamp(1000 + late_s, UTC))
    it, loop = Site(), asyncio.get_running_loop()
    stream, began_s = await it.accept(), loop.time()
    it.sample()
    await stream.expect(Batch)
    assert late_s + loop.time() - began_s == pytest.approx(SEND_GRID_S, abs=1e-4)


async def test_spans_are_sent_only_to_a_replica_that_asks_for_them() -> None:
    it = Site()
    with below(it.spans.parent("ab" * 16, "cd" * 8)), span("libvirt start"):
        it.sample()
    stream, counts = await it.accept(), []
    for wants_spans in (False, True, True):
        batch = await stream.expect(Batch)
        counts.append(len(batch.spans))
        await stream.send(BatchSeen(number=batch.number, wants_spans=wants_spans))
        await asyncio.sleep(1)
        it.sample()

    assert counts == [0, 0, 1]


async def test_outbox_dials_no_replica_before_the_node_has_joined() -> None:
    it = Site()
    it.joined = False
    await asyncio.sleep(60)
    assert it.dialled == []
    it.joined = True
    await it.accept()


async def test_a_refusal_is_an_end_and_another_replica_is_tried() -> None:
    it = Site()
    for _ in range(3):
        stream = await it.accept()
        await stream.send(TelemetryRefused(problem=problem_of(Forbidden("not you"))))
    await it.accept()
    assert not it.running.done()


async def test_outbox_prefers_the_nodes_own_replica_and_returns_to_it() -> None:
    it = Site()
    own, other = in_order(HELLO.node_id, ("r1:8444", "r2:8444"))
    for _ in range(2):
        stream = await it.accept()
        await stream.send(TelemetryRefused(problem=problem_of(Forbidden("not now"))))
    it.sample()
    stream = await it.accept()
    await stream.send(BatchSeen(number=1))
    await asyncio.sleep(1)
    await stream.close()
    await it.accept()
    assert it.addresses == [own, other, own, own]


async def test_outbox_backs_off_when_replicas_refuse_after_a_served_stream() -> None:
    it = Site()
    it.sample()
    stream = await it.accept()
    await stream.send(BatchSeen(number=1))
    await asyncio.sleep(1)
    it.refusing = True
    await stream.close()
    await asyncio.sleep(3600)
    # With the full jitter an attempt comes every 15 s on the average, never twice a second.
    assert len(it.dialled) < 2 * 3600 / (RECONNECT_BACKOFF.cap_s / 2)
    it.running.cancel()

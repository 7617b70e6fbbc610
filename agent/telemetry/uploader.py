"""Uploads batches of samples to a replica: one stream, in order, with cumulative acknowledgements.

Rendezvous hashing spreads the nodes over the replicas. A node whose replica does not answer tries
the next in its order; after a stream that has worked it begins with the first again. While no
replica answers, the buffer keeps the latest samples; the sampler never waits for an upload.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Callable
from typing import Protocol

from agent.telemetry.sample_buffer import SampleBuffer
from agent.telemetry.span_buffer import SpanBuffer
from shared.errors import Disconnected, NovacronError
from shared.messages.telemetry import (
    BatchSeen,
    TelemetryAnswer,
    TelemetryHello,
    TelemetryMessage,
    TelemetryRefused,
)
from shared.runtime.clock import Clock
from shared.runtime.rendezvous import in_order
from shared.runtime.retry import Backoff
from shared.runtime.tasks import until_one_ends
from shared.transport.channel import Channel

log = logging.getLogger(__name__)

RECONNECT_BACKOFF = Backoff(first_s=1.0, cap_s=30.0)
# Until the node has joined: the session receives its id within a few seconds.
JOIN_WAIT_S = 1.0
# Batches leave at multiples of this period on the node's clock, so those of many nodes arrive
# together: waking up for each one costs a replica more than half as much again. With 10,000 nodes,
# a group keeps its event loop busy for 15 to 20 ms.
SEND_GRID_S = 0.1

TelemetryChannel = Channel[TelemetryMessage, TelemetryAnswer]


class DialTelemetry(Protocol):
    """Opens a telemetry stream to one replica. Raises Disconnected."""

    async def __call__(self, address: str) -> TelemetryChannel: ...


class SampleUploader:
    def __init__(
        self,
        replicas: tuple[str, ...],
        dial: DialTelemetry,
        buffer: SampleBuffer,
        hello: Callable[[], TelemetryHello | None],
        clock: Clock,
        rng: random.Random,
        spans: SpanBuffer | None = None,
    ) -> None:
        """``hello`` returns None until this node has joined.

        ``last_acknowledged_at`` is the date of the last acknowledgement in seconds since the epoch,
        or 0.
        """
        self._replicas = replicas
        self._dial = dial
        self._buffer = buffer
        self._spans = spans or SpanBuffer()
        self._wants_spans = False
        self._hello = hello
        self._rng = rng
        self._clock = clock
        self._acknowledged = False
        self.last_acknowledged_at = 0.0

    async def run(self) -> None:
        """Keep a stream to one of the replicas, until cancelled."""
        delays = RECONNECT_BACKOFF.delays(self._rng)
        attempt = 0
        while True:
            hello = self._hello()
            if hello is None:
                await asyncio.sleep(JOIN_WAIT_S)
                continue
            address = in_order(hello.node_id, self._replicas)[attempt % len(self._replicas)]
            self._acknowledged = False
            try:
                await self._serve(await self._dial(address), hello)
            except NovacronError as error:
                log.warning("cannot send telemetry to %s: %s", address, error)
            attempt += 1
            if self._acknowledged:
                delays, attempt = RECONNECT_BACKOFF.delays(self._rng), 0
            await asyncio.sleep(next(delays))

    async def _serve(self, channel: TelemetryChannel, hello: TelemetryHello) -> None:
        self._buffer.rewind()
        self._spans.rewind()
        self._wants_spans = False
        try:
            await until_one_ends(self._send(channel, hello), self._receive(channel))
        finally:
            await channel.close()

    async def _send(self, channel: TelemetryChannel, hello: TelemetryHello) -> None:
        await channel.send(hello)
        while True:
            batch = await self._buffer.next_batch()
            await asyncio.sleep(-self._clock.now().timestamp() % SEND_GRID_S)
            await channel.send(self._spans.attach(batch) if self._wants_spans else batch)

    async def _receive(self, channel: TelemetryChannel) -> None:
        while True:
            answer = await channel.receive()
            if isinstance(answer, TelemetryRefused):
                raise Disconnected(f"the replica refuses telemetry: {answer.problem.detail}")
            if isinstance(answer, BatchSeen):
                self._acknowledged = True
                self.last_acknowledged_at = self._clock.now().timestamp()
                self._buffer.acknowledge(answer.number)
                self._spans.acknowledge(answer.number)
                self._wants_spans = answer.wants_spans

"""Receives agents' batches of samples, on any replica.

The read loop only decodes and writes into memory; nothing is awaited between a batch and its
acknowledgement. An acknowledgement covers all earlier batches.
"""

from __future__ import annotations

import asyncio
import math

from controlplane.ports.tracing import Tracing
from controlplane.sessions.revocation import check_admitted
from controlplane.state.cluster_state import ClusterState
from controlplane.telemetry.windows import Windows
from shared.derived.problems import problem_of
from shared.errors import Forbidden, NovacronError
from shared.messages.samples import Sample
from shared.messages.telemetry import (
    Batch,
    BatchSeen,
    TelemetryAnswer,
    TelemetryHello,
    TelemetryMessage,
    TelemetryRefused,
)
from shared.runtime.clock import Clock
from shared.transport.channel import Channel
from shared.transport.tls import Identity

# Batches that one answer acknowledges. Each answer costs a third of what taking a batch does, and
# agents keep what is not acknowledged for five minutes.
ACKNOWLEDGED_TOGETHER = 3
# Agents have less room for spans.
ACKNOWLEDGED_TOGETHER_WITH_SPANS = 2
# After this long, any batch is answered: gRPC drops a client that keeps pinging a silent server.
ACKNOWLEDGED_AFTER_S = 25.0


class TelemetryServer:
    def __init__(
        self, state: ClusterState, windows: Windows, clock: Clock, tracing: Tracing | None = None
    ) -> None:
        self._tracing = tracing or Tracing()
        self._state = state
        self._windows = windows
        self._clock = clock

    async def serve(
        self,
        channel: Channel[TelemetryAnswer, TelemetryMessage],
        identity: Identity,
        serial: str = "",
    ) -> None:
        """Serve one agent's stream until it ends. Raises Disconnected, Unauthenticated.

        ``serial`` is the serial number of its certificate; empty for connections without TLS.
        """
        try:
            hello = await self._greet(channel, identity)
            check_admitted(self._state, identity.name, serial)
        except NovacronError as error:
            await channel.send(TelemetryRefused(problem=problem_of(error)))
            raise
        tracing, loop = self._tracing, asyncio.get_running_loop()
        # The first answer tells the agent that its samples are taken here.
        unanswered, answered_s = 0, -math.inf
        while True:
            message = await channel.receive()
            check_admitted(self._state, identity.name, serial)
            if isinstance(message, Batch):
                if self._is_current(hello):
                    self._take(hello.node_id, message)
                if message.spans or message.spans_dropped:
                    tracing.take_from_agent(identity.name, message.spans, message.spans_dropped)
                unanswered, now_s = unanswered + 1, loop.time()
                limit = ACKNOWLEDGED_TOGETHER_WITH_SPANS if tracing.is_on else ACKNOWLEDGED_TOGETHER
                if unanswered >= limit or now_s - answered_s >= ACKNOWLEDGED_AFTER_S:
                    unanswered, answered_s = 0, now_s
                    await channel.send(BatchSeen(number=message.number, wants_spans=tracing.is_on))

    def _is_current(self, hello: TelemetryHello) -> bool:
        """Return whether a stream is from the node's machine, and not one that it has replaced."""
        stored = self._state.nodes.get(hello.node_id)
        return stored is None or hello.boot_id in ("", stored.record.last_boot_id)

    def _take(self, node_id: str, batch: Batch) -> None:
        for sample in batch.samples:
            if self._may_report(node_id, sample):
                self._windows.add(sample)
        if batch.samples and math.isfinite(latest := batch.samples[-1].at):
            self._windows.record_batch(node_id, latest, self._clock.now().timestamp())

    async def _greet(
        self, channel: Channel[TelemetryAnswer, TelemetryMessage], identity: Identity
    ) -> TelemetryHello:
        hello = await channel.receive()
        if not isinstance(hello, TelemetryHello):
            raise Forbidden("a telemetry stream must begin with a hello message")
        if hello.node_name != identity.name:
            raise Forbidden(f"the agent's certificate is valid only for node {identity.name!r}")
        if hello.node_id != self._state.node_id_by_name(identity.name):
            raise Forbidden(
                f"this replica has no record of node {identity.name!r} with the id {hello.node_id}"
                ": it may still be loading its state"
            )
        return hello

    def _may_report(self, node_id: str, sample: Sample) -> bool:
        """Return whether a sample is about the node itself or a VM that is bound to it."""
        if sample.object == node_id:
            return True
        stored = self._state.vms.get(sample.object)
        return stored is not None and stored.record.status.node == node_id

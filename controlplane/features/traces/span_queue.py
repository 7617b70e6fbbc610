"""Queues a replica's spans for export, and accounts for those that are lost."""

from __future__ import annotations

import asyncio
import enum
import logging
from collections import deque
from collections.abc import Callable

from controlplane.telemetry.exporter import Metrics
from shared.records.coordination import SpanExport
from shared.runtime.clock import Clock
from shared.runtime.span_data import Span

log = logging.getLogger(__name__)

# A span's source is a node's name, or one of these, which no node can have.
REPLICA, RECORDS = "/replica", "/records"
Queued = tuple[str, Span]

# `doctor` reports a loss for this long.
LOSS_SHOWN_S = 300.0


class Priority(enum.IntEnum):
    """The queue's length up to which a span is accepted, at about 0.6 kB each.

    Spans without children give way first, so that a backlog leaves few spans without a parent.
    """

    OPTIONAL = 2_048
    AGENT = 12_288
    ESSENTIAL = 16_384


class Loss(enum.StrEnum):
    """The values of the metric's label ``reason``."""

    QUEUE_FULL = "queue_full"
    UNAVAILABLE = "collector_unavailable"
    REJECTED = "collector_rejected"
    RATE_LIMITED = "rate_limited"
    AGENT_FULL = "agent_queue_full"
    MALFORMED = "malformed"


_QUEUE_FULL = SpanExport(
    fault="spans are made faster than the collector accepts them",
    remedy="check the collector's load, or lower sample_reads in [traces]",
)
AGENT_FULL = SpanExport(
    fault="an agent had more spans than it can hold",
    remedy="nothing, if a node had hundreds of operations at once, or could not reach a replica",
)


class SpanQueue:
    """Adding never waits: a span that does not fit is dropped."""

    def __init__(
        self, metrics: Metrics, clock: Clock, is_paused: Callable[[], bool] = lambda: False
    ) -> None:
        self._is_paused = is_paused
        self._metrics = metrics
        self._clock = clock
        self._queued: deque[Queued] = deque()
        # Why the last attempt to export failed; None after a success.
        self._failure: SpanExport | None = None
        self._last_loss = (SpanExport(), 0.0)
        self.filled = asyncio.Event()
        for reason in Loss:
            metrics.spans_dropped(reason, 0)

    def __len__(self) -> int:
        return len(self._queued)

    def add(self, source: str, span: Span, priority: Priority = Priority.ESSENTIAL) -> None:
        if self._is_paused():
            return
        if len(self._queued) >= priority:
            self.drop(Loss.QUEUE_FULL, 1, self._failure or _QUEUE_FULL)
            return
        self._queued.append((source, span))
        self.filled.set()

    def take(self, count: int) -> list[Queued]:
        batch = [self._queued.popleft() for _ in range(min(count, len(self._queued)))]
        if not self._queued:
            self.filled.clear()
        return batch

    def drop(self, reason: Loss, count: int, cause: SpanExport | None = None) -> None:
        """Count lost spans. A loss without a ``cause`` is no finding."""
        self._metrics.spans_dropped(reason, count)
        if cause is not None:
            self._last_loss = (cause, self._clock.boottime_s())

    def note_success(self, count: int) -> None:
        self._metrics.spans_exported(count)
        if self._failure is not None:
            log.info("spans are exported again")
        self._failure = None

    def note_failure(self, failure: SpanExport) -> None:
        if failure != self._failure:
            log.warning("spans cannot be exported: %s", failure.fault)
        self._failure = failure

    def status(self) -> SpanExport:
        """Return the state for the replica's registration; it changes only with the cause."""
        if self._failure is not None:
            return self._failure
        cause, at_s = self._last_loss
        if not cause.fault or self._clock.boottime_s() - at_s > LOSS_SHOWN_S:
            return SpanExport()
        return SpanExport(fault=f"recently, {cause.fault}", remedy=cause.remedy)

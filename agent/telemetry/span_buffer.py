"""Buffers an agent's spans until a replica that exports traces has accepted them.

Spans travel with batches of samples, and are sent again after a broken connection. A replica that
dies loses its queue, but usually has not acknowledged those batches yet.
"""

from __future__ import annotations

from collections import Counter
from functools import partial

from msgspec.structs import replace

from shared.messages.telemetry import Batch
from shared.runtime.span_data import AGENT_SPANS_MAX, Span
from shared.runtime.spans import Parent

# Jobs are polled, and failed calls repeated, without end. Below one parent, only this many spans of
# one name are recorded; as many again for calls that are slow, and for those that fail.
REPEATS_MAX = 8
SLOW_NS = 1_000_000_000


class SpanBuffer:
    def __init__(self) -> None:
        self._unsent: list[Span] = []
        # By the number of their batch.
        self._sent: dict[int, list[Span]] = {}
        self._count = 0
        self._dropped = 0

    def parent(self, trace: str, span: str) -> Parent | None:
        """Return the parent for the work on a leader's message; None if it names no span."""
        return Parent(trace, span, partial(self._record, Counter())) if span else None

    def attach(self, batch: Batch) -> Batch:
        """Return a batch with the spans that were not sent, and the number of those dropped."""
        if not self._unsent and not self._dropped:
            return batch
        batch = replace(batch, spans=tuple(self._unsent), spans_dropped=self._dropped)
        self._sent[batch.number], self._unsent, self._dropped = self._unsent, [], 0
        return batch

    def acknowledge(self, number: int) -> None:
        for sent in [sent for sent in self._sent if sent <= number]:
            self._count -= len(self._sent.pop(sent))

    def rewind(self) -> None:
        """Send the unacknowledged spans again: the connection that carried them has ended."""
        self._unsent[:0] = [span for spans in self._sent.values() for span in spans]
        self._sent.clear()

    def _record(self, seen: Counter[tuple[str, bool, bool]], span: Span) -> None:
        key = (span.name, span.end_ns - span.start_ns >= SLOW_NS, bool(span.error))
        seen[key] += 1
        if seen[key] > REPEATS_MAX:
            return
        if self._count >= AGENT_SPANS_MAX:
            self._dropped += 1
            return
        self._count += 1
        self._unsent.append(span)

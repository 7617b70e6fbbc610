"""Implements the core's port ``Tracing`` for a replica that exports traces."""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import partial
from typing import Any

from controlplane.features.traces.operation_spans import OperationRecorder
from controlplane.features.traces.request_spans import RequestRecorder
from controlplane.features.traces.span_queue import AGENT_FULL, REPLICA, Loss, Priority, SpanQueue
from controlplane.ports.tracing import Annotate, ServedRequest, Tracing
from shared.model import Operation
from shared.runtime.span_data import AGENT_SPANS_MAX, Span
from shared.runtime.spans import Parent, current_parent
from shared.runtime.tracing import log_fields, trace

# An agent's spans have two attributes and a short name. The limit bounds the queue's memory.
AGENT_TEXT_MAX = 512

_IDS = re.compile(r"[0-9a-f]{32} [0-9a-f]{16} [0-9a-f]{16}")
_INT64 = range(2**63)


class Tracer(Tracing):
    """``with_spans`` is the function of that name in ``commands.py``."""

    is_on = True

    def __init__(
        self,
        queue: SpanQueue,
        requests: RequestRecorder,
        operations: OperationRecorder,
        with_spans: Callable[[Parent | None, str, Any, Operation], Operation],
    ) -> None:
        self._queue = queue
        self._requests = requests
        self._operations = operations
        self._with_spans = with_spans

    def begin_write(self, request: ServedRequest, method: str) -> Parent:
        return self._requests.begin_write(request, method)

    def end_request(self, request: ServedRequest, method: str, duration_s: float) -> None:
        self._requests.end(request, method, duration_s)

    def continue_write(self, span: str, request: str) -> Parent:
        return Parent(trace(), span, partial(self._queue.add, REPLICA), request)

    def annotator(self) -> Annotate:
        return partial(self._with_spans, current_parent(), log_fields().get("operation", ""))

    def begin_term(self) -> None:
        self._operations.begin_term()

    def end_term(self) -> None:
        self._operations.end_term()

    def take_from_agent(self, node_name: str, spans: tuple[Span, ...], dropped: int) -> None:
        valid = list(filter(_is_valid, spans[:AGENT_SPANS_MAX]))
        for span in valid:
            self._queue.add(node_name, span, Priority.AGENT)
        self._queue.drop(Loss.MALFORMED, len(spans) - len(valid))
        if dropped > 0:
            self._queue.drop(Loss.AGENT_FULL, dropped, AGENT_FULL)


def _is_valid(span: Span) -> bool:
    """Return whether an agent's span can be encoded: one that cannot would cost its whole batch."""
    values = span.attributes.values()
    numbers = (span.start_ns, span.end_ns, *(value for value in values if isinstance(value, int)))
    return (
        _IDS.fullmatch(f"{span.trace} {span.id} {span.parent}") is not None
        and all(number in _INT64 for number in numbers)
        and len(f"{span.name}{span.error}{span.attributes}") <= AGENT_TEXT_MAX
    )

"""Decides which requests get a span, and makes it by OpenTelemetry's conventions for HTTP servers.

A request is sampled at its end, by its outcome and by this replica's own random numbers. The
client's ``traceparent`` only says where the span belongs.
"""

from __future__ import annotations

import random
from http import HTTPMethod, HTTPStatus

from controlplane.features.traces.span_queue import REPLICA, Loss, Priority, SpanQueue
from controlplane.ports.tracing import ServedRequest
from shared.parts.operation_spans import RequestOrigin
from shared.runtime.span_data import Attributes, Span, SpanKind
from shared.runtime.spans import Parent, new_span_id, now_ns
from shared.runtime.tracing import log_fields, trace_in

SLOW_READ_S = 1.0
# Anybody can cause refused writes, and a failing replica fails every read. Each of the two gets at
# most this many spans a second.
OPTIONAL_PER_S = 20

_READS = frozenset({"GET", "HEAD", "OPTIONS"})
_METHODS = frozenset(HTTPMethod)
_SECOND_NS = 1_000_000_000


class _Write:
    """The span of an authenticated write in progress. A span with children is never left out."""

    def __init__(self, origin: RequestOrigin, queue: SpanQueue) -> None:
        self.id = new_span_id()
        self.origin = origin
        self.has_children = False
        self._queue = queue

    def record(self, child: Span) -> None:
        self.has_children = True
        self._queue.add(REPLICA, child)


class _PerSecond:
    def __init__(self) -> None:
        self._second = self._count = 0

    def admits(self) -> bool:
        second = now_ns() // _SECOND_NS
        self._count = self._count + 1 if second == self._second else 1
        self._second = second
        return self._count <= OPTIONAL_PER_S


class RequestRecorder:
    def __init__(self, queue: SpanQueue, sample_reads: float, rng: random.Random) -> None:
        self._queue = queue
        self._sample_reads = sample_reads
        self._rng = rng
        self._refused_writes, self._bad_reads = _PerSecond(), _PerSecond()

    def begin_write(self, request: ServedRequest, method: str) -> Parent:
        request.span = write = _Write(_origin(request, method, now_ns()), self._queue)
        return Parent(trace_in(request.traceparent), write.id, write.record, write.id, write.origin)

    def end(self, request: ServedRequest, method: str, duration_s: float) -> None:
        write: _Write | None = request.span
        if method in _READS:
            is_slow = duration_s > SLOW_READ_S and not request.waits
            if is_slow or request.status >= HTTPStatus.INTERNAL_SERVER_ERROR:
                self._record_limited(self._bad_reads, request, method, duration_s)
            elif self._sample_reads and self._rng.random() < self._sample_reads:
                self._record(request, method, duration_s, Priority.OPTIONAL)
        elif write is not None and (write.has_children or request.status < HTTPStatus.BAD_REQUEST):
            self._record(request, method, duration_s, Priority.ESSENTIAL)
        else:
            self._record_limited(self._refused_writes, request, method, duration_s)

    def _record_limited(
        self, limit: _PerSecond, request: ServedRequest, method: str, duration_s: float
    ) -> None:
        if limit.admits():
            self._record(request, method, duration_s, Priority.OPTIONAL)
        else:
            self._queue.drop(Loss.RATE_LIMITED, 1)

    def _record(
        self, request: ServedRequest, method: str, duration_s: float, priority: Priority
    ) -> None:
        end_ns, write = now_ns(), request.span
        origin = _origin(request, method, end_ns - int(duration_s * _SECOND_NS))
        span_id = new_span_id() if write is None else write.id
        span = request_span(trace_in(request.traceparent), span_id, origin, end_ns)
        fields = log_fields()
        known: Attributes = {
            "http.response.status_code": request.status,
            "user.id": request.account,
            "novacron.request.id": request.request_id,
            "novacron.operation.id": fields.get("operation", ""),
            "novacron.vm.id": fields.get("vm", ""),
            "novacron.problem.code": request.error,
        }
        span.attributes |= {name: value for name, value in known.items() if value}
        if request.status >= HTTPStatus.INTERNAL_SERVER_ERROR:
            span.error = request.error or str(request.status)
        self._queue.add(REPLICA, span, priority)


def request_span(trace: str, span_id: str, origin: RequestOrigin, end_ns: int) -> Span:
    name = "HTTP" if origin.method == "_OTHER" else origin.method
    attributes: Attributes = {"http.request.method": origin.method, "url.scheme": "https"}
    if origin.route:
        name, attributes["http.route"] = f"{name} {origin.route}", origin.route
    return Span(
        trace, span_id, origin.parent, name, SpanKind.SERVER, origin.start_ns, end_ns, attributes
    )


def _origin(request: ServedRequest, method: str, start_ns: int) -> RequestOrigin:
    _, _, client_span, flags = request.traceparent.split("-")
    return RequestOrigin(
        # Nobody exports a span that is not sampled, such as those of the CLI and the SDK.
        parent=client_span if flags == "01" else "",
        method=method if method in _METHODS else "_OTHER",
        route=request.route if request.route.startswith("/") else "",
        start_ns=start_ns,
        waits=request.waits,
    )

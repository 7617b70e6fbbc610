"""Encodes spans and decodes answers with OpenTelemetry's messages; loaded only for traces."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Any

from google.protobuf.message import DecodeError
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import (
    ExportTraceServiceRequest,
    ExportTraceServiceResponse,
)
from opentelemetry.proto.trace.v1.trace_pb2 import Status

from controlplane.features.traces.span_queue import Queued
from shared.runtime.span_data import Attributes
from shared.version import VERSION

# Encoding this many takes about 2 ms; then other tasks run.
SPANS_PER_YIELD = 128


async def encode(batch: Sequence[Queued], resource_of: Callable[[str], Attributes]) -> bytes:
    """Return the body of a request. ``resource_of`` describes the source of a span."""
    request = ExportTraceServiceRequest()
    scopes: dict[str, Any] = {}
    for count, (source, span) in enumerate(batch, start=1):
        if source not in scopes:
            group = request.resource_spans.add()
            _set(group.resource.attributes, resource_of(source))
            scopes[source] = scope = group.scope_spans.add()
            scope.scope.name, scope.scope.version = "novacron", VERSION
        encoded = scopes[source].spans.add(
            trace_id=bytes.fromhex(span.trace),
            span_id=bytes.fromhex(span.id),
            parent_span_id=bytes.fromhex(span.parent),
            name=span.name,
            kind=span.kind.value,
            start_time_unix_nano=span.start_ns,
            # A clock may be set back, and two leaders' clocks differ.
            end_time_unix_nano=max(span.start_ns, span.end_ns),
        )
        _set(encoded.attributes, span.attributes)
        if span.error:
            encoded.status.code = Status.STATUS_CODE_ERROR
            _set(encoded.attributes, {"error.type": span.error})
        if count % SPANS_PER_YIELD == 0:
            await asyncio.sleep(0)
    body: bytes = request.SerializeToString()
    return body


def rejected_in(answer: bytes) -> int | None:
    """Return how many spans a successful answer rejects; None if it is not OTLP."""
    try:
        return int(ExportTraceServiceResponse.FromString(answer).partial_success.rejected_spans)
    except DecodeError:
        return None


def _set(encoded: Any, attributes: Attributes) -> None:
    for key, value in attributes.items():
        if isinstance(value, str):
            encoded.add(key=key).value.string_value = value
        else:
            encoded.add(key=key).value.int_value = value

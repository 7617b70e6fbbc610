"""Defines a span of a trace, as processes queue it and agents send it."""

from __future__ import annotations

import enum

from msgspec import Struct

# Only route patterns, ids, codes and numbers: never a text that a user or another program wrote.
Attributes = dict[str, str | int]

# An agent holds this many spans, at 0.5 kB each. Starting a VM makes about 15.
AGENT_SPANS_MAX = 1024


class SpanKind(enum.IntEnum):
    """OpenTelemetry's numbers."""

    INTERNAL = 1
    SERVER = 2
    CLIENT = 3


class Span(Struct, gc=False):
    """Ids are hexadecimal; a root's ``parent`` is empty. ``error`` is a code, never a message."""

    trace: str
    id: str
    parent: str
    name: str
    kind: SpanKind
    start_ns: int
    end_ns: int
    attributes: Attributes
    error: str = ""

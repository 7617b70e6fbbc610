"""Defines the RPC ``Telemetry``: batches of samples to any replica, acknowledged cumulatively."""

from __future__ import annotations

from msgspec import Struct

from shared.messages.samples import Sample
from shared.model import Problem
from shared.runtime.span_data import Span

TELEMETRY_METHOD = "/novacron.Agents/Telemetry"


class TelemetryHello(Struct, frozen=True, kw_only=True, tag="telemetry_hello"):
    """``boot_id`` is empty from agents of 0.7."""

    node_name: str
    node_id: str
    incarnation: str
    boot_id: str = ""


class Batch(Struct, frozen=True, kw_only=True, tag="batch"):
    """Samples in order of time; ``dropped`` counts those that the agent has dropped since its
    start. ``spans_dropped`` counts spans since the last batch; replicas of 0.6 never ask for spans.
    """

    number: int
    samples: tuple[Sample, ...]
    dropped: int = 0
    spans: tuple[Span, ...] = ()
    spans_dropped: int = 0


TelemetryMessage = TelemetryHello | Batch


class BatchSeen(Struct, frozen=True, kw_only=True, tag="batch_seen"):
    """The replica has accepted every batch up to ``number``. ``wants_spans``: it exports traces."""

    number: int
    wants_spans: bool = False


class TelemetryRefused(Struct, frozen=True, kw_only=True, tag="telemetry_refused"):
    problem: Problem


TelemetryAnswer = BatchSeen | TelemetryRefused

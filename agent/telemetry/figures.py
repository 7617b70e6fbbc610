"""Defines the figures for the agent's own metrics.

The first scrape loads the Prometheus library, which writes them as text.
"""

from __future__ import annotations

from msgspec import Struct

from shared.messages.samples import Sample
from shared.model import ObservedPower

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"


class DomainFigures(Struct, frozen=True, kw_only=True):
    """One managed domain, and its last sample if it has one (only running domains do)."""

    domain: str
    power: ObservedPower
    vcpus: int
    memory_max_bytes: int
    sample: Sample | None = None


class AgentFigures(Struct, frozen=True, kw_only=True):
    """State of the agent itself; dates are seconds since the epoch, 0 for never.

    ``last_report_at`` is the date of the last sample that a replica has accepted.
    """

    version: str
    session_connected: bool
    buffered_batches: int
    dropped_samples: int
    samples_taken: int
    sample_failures: int
    missed_rounds: int
    last_report_at: float

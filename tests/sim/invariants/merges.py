"""Invariants of merges under a running guest."""

from __future__ import annotations

from collections.abc import Iterator

from tests.sim.observers.events import EarlyHeader, HelperOutlives, SimEvent
from tests.sim.observers.replay import Replay


def header_follows_the_flush(before: Replay, event: SimEvent) -> Iterator[str]:
    """I44: A header skips a file only when the lower one has all its data."""
    if isinstance(event, EarlyHeader):
        yield event.complaint


def helper_ends_before_its_vm_leaves(before: Replay, event: SimEvent) -> Iterator[str]:
    """I44: While a helper lives in a shared pool, its VM neither runs nor may start elsewhere."""
    if isinstance(event, HelperOutlives):
        yield event.complaint

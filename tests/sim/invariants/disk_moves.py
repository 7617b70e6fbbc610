"""Invariants of disks that move to another pool."""

from __future__ import annotations

from collections.abc import Iterator

from tests.sim.observers.events import LostWrites, SimEvent
from tests.sim.observers.replay import Replay


def moved_disk_keeps_its_data(before: Replay, event: SimEvent) -> Iterator[str]:
    """I27: During a move and after it, a guest has whole files with all that it has written."""
    if isinstance(event, LostWrites):
        yield event.complaint

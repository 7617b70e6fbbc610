"""Invariants of clones: what their disks hold."""

from __future__ import annotations

from collections.abc import Iterator

from tests.sim.observers.events import SimEvent, WrongClone
from tests.sim.observers.replay import Replay


def clone_is_its_original(before: Replay, event: SimEvent) -> Iterator[str]:
    """I26: A clone that may start has all that was on its original's disks at one moment."""
    if isinstance(event, WrongClone):
        yield event.complaint

"""Invariants of imports: which guest runs, with what data, and what is done at a source."""

from __future__ import annotations

from collections.abc import Iterator

from tests.sim.observers.events import SimEvent
from tests.sim.observers.import_events import BothGuests, NeedlessOrder, UnprovenOff, WrongImport
from tests.sim.observers.replay import Replay


def never_both_guests(before: Replay, event: SimEvent) -> Iterator[str]:
    """I29: The old and the new guest run together only if a person has started the old one."""
    if isinstance(event, BothGuests):
        yield event.complaint


def old_guest_is_proven_off(before: Replay, event: SimEvent) -> Iterator[str]:
    """I29: The hand-over follows an answer that says "off", or a person's word."""
    if isinstance(event, UnprovenOff):
        yield event.complaint


def new_guest_has_the_old_data(before: Replay, event: SimEvent) -> Iterator[str]:
    """I29: The new guest starts with exactly the blocks that the old one had when it went off."""
    if isinstance(event, WrongImport):
        yield event.complaint


def source_is_left_alone(before: Replay, event: SimEvent) -> Iterator[str]:
    """I29: An old guest is shut down and locked only after a record has taken its right away."""
    if isinstance(event, NeedlessOrder):
        yield event.complaint

"""Decides what is recorded of the polls of old guests: that they see, or since when they do not."""

from __future__ import annotations

from collections.abc import Container
from datetime import datetime, timedelta

from msgspec import Struct

from controlplane.commands.transaction import Author
from controlplane.features.imports.commands.old_guests import NoteWatch
from shared.records.imports import Import, Unwatched

# A poll fails now and then, as while vCenter restarts.
GRACE = timedelta(minutes=2)
# While all is well, the record is written only this often.
RECORD_EVERY = timedelta(minutes=10)
WHY_MAX = 500


class _Polls(Struct):
    first_at: datetime
    off_at: datetime | None = None
    failing_since: datetime | None = None
    refused_at: datetime | None = None


class Sightings:
    """One leader's memory of its polls, by import. Methods return what is to be recorded."""

    def __init__(self) -> None:
        self._polls: dict[str, _Polls] = {}

    def retain(self, import_ids: Container[str]) -> None:
        self._polls = {key: polls for key, polls in self._polls.items() if key in import_ids}

    def seen(self, record: Import, now: datetime, *, is_off: bool) -> NoteWatch | None:
        polls = self._polls.setdefault(record.id, _Polls(now))
        polls.failing_since = polls.refused_at = None
        if is_off:
            polls.off_at = now
        is_due = is_off and abs(now - (record.old_seen_off_at or polls.first_at)) >= RECORD_EVERY
        return _note(record, polls, None) if is_due or record.unwatched is not None else None

    def missed(
        self, record: Import, now: datetime, why: str, *, is_silent: bool
    ) -> NoteWatch | None:
        polls = self._polls.setdefault(record.id, _Polls(now))
        since = polls.failing_since = min(polls.failing_since or now, now)
        if not is_silent:
            polls.refused_at = now
        elif polls.refused_at is not None and abs(now - polls.refused_at) < RECORD_EVERY:
            return None  # A slow source is silent between its refusals.
        known = record.unwatched
        since_first = since if known is None else known.since
        unwatched = Unwatched(since=since_first, why=why[:WHY_MAX], is_silent=is_silent)
        is_known = unwatched == known or (is_silent and known is not None and known.is_silent)
        return None if is_known or now - since < GRACE else _note(record, polls, unwatched)


def _note(record: Import, polls: _Polls, unwatched: Unwatched | None) -> NoteWatch:
    seen_off_at = polls.off_at or record.old_seen_off_at
    return NoteWatch(
        record=record, seen_off_at=seen_off_at, unwatched=unwatched, by=Author("leader")
    )

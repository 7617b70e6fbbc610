"""Shares the fixtures of ``tests/unit/features/alerts/test_chat.py``."""

from __future__ import annotations

from datetime import UTC, datetime

from shared.records.history_entries import Event

AT = datetime(2026, 3, 2, 10, 0, tzinfo=UTC)


def event(kind, name="web", at=AT, **data):
    return Event(
        seq=1, id="", kind=kind, object=f"id-{name}", tenant="t", at=at, by="", name=name, data=data
    )

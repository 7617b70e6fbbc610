"""Defines the view of what will happen to a VM without a request."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct


class UpcomingAction(Struct, frozen=True, kw_only=True):
    """``action`` is in words, such as ``shut down``; ``at`` is null if it has no fixed time.

    ``by`` is its author, as operations name it: ``schedule office``, ``group web`` or ``expiry``.
    """

    at: datetime | None
    action: str
    by: str


class UpcomingList(Struct, frozen=True, kw_only=True):
    items: tuple[UpcomingAction, ...]

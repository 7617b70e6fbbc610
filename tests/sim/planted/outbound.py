"""Bugs planted in the sending of events."""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Any
from unittest.mock import patch

from controlplane.features.webhooks.reconcilers.window import Window
from controlplane.features.webhooks.services import selection
from controlplane.store.history_filter import Owners
from shared.records.history_entries import Event


def tenants_get_events_of_others() -> AbstractContextManager[Any]:
    """A tenant's webhook is kept only from what belongs to the cell."""
    return patch.object(selection, "Owners", lambda _, cell=False: Owners(None, cell=cell))


def position_passes_what_is_under_way() -> AbstractContextManager[Any]:
    """A message counts as taken as soon as it is being sent."""

    def first(window: Any) -> Event | None:
        return next((each.event for each in window._waiting.values() if not each.is_sending), None)

    return patch.object(Window, "first", first)

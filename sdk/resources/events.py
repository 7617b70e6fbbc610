"""Defines the methods of ``client.events``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from collections.abc import Sequence

from ..views.event import EventView
from ..watching import EventFollowing


class EventsResource(EventFollowing):
    def list(
        self,
        *,
        limit: int | None = None,
        since: str | None = None,
        last: int | None = None,
        object: Sequence[str] | None = None,
        kind: Sequence[str] | None = None,
    ) -> tuple[EventView, ...]:
        """List events, oldest first, or follow them (Accept: text/event-stream).

        ``since``: an event's id or a list's revision; only later events are returned. ``last``:
        return only this many of the newest entries, in one page. ``progress``: also send
        progress frames. ``objects``: also send the rows of objects of these kinds when they
        change. Both are only for streams.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/events``
        """
        return self._calls.collect(
            EventView,
            "/api/v1/events",
            {"since": since, "last": last, "object": object, "kind": kind},
            limit,
        )

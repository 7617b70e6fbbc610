"""Adds the methods that take more than one request: following events, and waiting."""

from __future__ import annotations

from collections.abc import Generator, Sequence
from contextlib import closing

from msgspec import Struct

from .calls import Resource, pairs
from .event_stream import Frame
from .replicas import decode
from .transport import BASE, Page
from .views.event import EventView
from .views.operation import OperationView


class Resync(Struct, frozen=True):
    """Events are missing at this place, for example after a restore: list the objects again.

    ``id`` can be passed as ``since``, like that of an event.
    """

    id: str = ""
    detail: str = ""


class EventFollowing(Resource):
    def follow(
        self,
        *,
        since: str | None = None,
        kind: Sequence[str] | None = None,
        object: Sequence[str] | None = None,
    ) -> Generator[EventView | Resync, None, None]:
        """Yield each event once and in order, without end, also across failures of replicas.

        It begins after the event with the id ``since``, and by default at the time of this call.
        """
        calls = self._calls
        if not since:
            since = (
                calls.send("GET", f"{BASE}/events", {"last": 1}).decode(Page[EventView]).revision
            )
        query = pairs({"kind": kind, "object": object})
        return _events(calls.transport.follow(query, since, tenant=calls.tenant))


class OperationWaiting(Resource):
    def wait(self, operation: str, *, timeout_s: float | None = None) -> OperationView:
        """Return an operation when it has succeeded. Raises OperationFailed, WaitTimeout."""
        return self._calls.wait(operation, timeout_s)


def _events(frames: Generator[Frame, None, None]) -> Generator[EventView | Resync, None, None]:
    with closing(frames):
        for frame in frames:
            if frame.is_resync:
                yield decode(frame.data, Resync)
            elif frame.is_event:
                yield decode(frame.data, EventView)

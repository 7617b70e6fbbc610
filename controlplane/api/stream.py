"""Sends events as a stream (server-sent events), without a gap.

A follower has no queue: it gets one range of history, and the next range is read only after that
was sent. So a slow client uses memory for one range. A client that does not read it in time is
disconnected, and resumes with the last id it saw.

Frames without a name are events. ``resync``: some requested events are missing; list again and
continue reading. ``resume``: the stream ends; reconnect with its id. ``progress``: an operation's
progress, which is not part of history and has no id. A frame with only an id, which browsers store
but do not dispatch, advances a client with a filter that matches nothing. It is sent at the start,
with each heartbeat and after FOLLOW_STEP skipped events; not with every commit, since some clients
in other languages dispatch it as an empty event.

With ``objects`` there are also ``object`` frames: the latest row of each object that has changed.
They come in groups: the objects, then the events up to the same moment, then that moment's id. All
ids are moments then, each the one from which a client that was cut off right there misses nothing.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

from msgspec import Struct
from msgspec.structs import replace
from starlette.types import Receive, Send

from controlplane.api.answer import UNBUFFERED, until_gone
from controlplane.services.context import Context, Principal, ProgressReader
from controlplane.services.events import (
    FOLLOW_STEP,
    Start,
    events_of,
    followed,
    may_follow,
    shown_progress,
    start,
)
from controlplane.services.history.event_range import EventRange
from controlplane.services.object_feed import ObjectFeed, ObjectReader
from controlplane.services.revisions import ClusterRevision, epoch_of, event_id
from controlplane.services.schemas.requests import EventQuery
from controlplane.services.schemas.views import EventView, event_view
from controlplane.services.scope import FollowedObjects
from shared.errors import Overloaded, Unauthenticated, Unavailable
from shared.runtime.codec import to_json
from shared.text.units import KIB

log = logging.getLogger(__name__)

T = TypeVar("T")

EVENT_STREAM = "text/event-stream"
# Proxies close connections that are idle for 30 s or more.
HEARTBEAT_S = 15.0
HEARTBEAT = b": heartbeat\n"
# Interval of the check for a login that expires; all others end by a commit.
POLL_S = 5.0
# A client that reads nothing for this long is gone or stuck.
SEND_TIMEOUT_S = 30.0
# Each follower reads the history after every commit: 500 of them cost about 2 ms a commit.
FOLLOWERS_MAX = 500
# Time that a browser waits before it reconnects.
RETRY_MS = 2000
# Shortest time between two groups: in a storm, 20 a second with only the latest rows.
GROUP_S = 0.05
# Rows that are made before other tasks run.
SLICE_S = 0.003
# The part of a group that is in memory for a client that has not read the part before.
PART_BYTES = 256 * KIB
GAP = (
    "this replica no longer has every event since the requested one: list again, then follow "
    "from this id"
)


LOGIN_ENDED = (
    "the session has ended or its permissions have changed: log in again, then follow from this id"
)


class Place(Struct, frozen=True):
    """The data of a ``resync`` or ``resume`` frame: the id from which the stream continues."""

    id: str
    detail: str = ""


class EventStreams:
    """Serves all followers of this replica."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._feed = ObjectFeed(context)
        self._followers = 0
        self._closing = asyncio.Event()

    def close(self) -> None:
        """End all streams and long polls, and refuse new ones, because the replica stops."""
        self._closing.set()

    async def unless_closing(self, call: Awaitable[T]) -> T:
        """Return the result of ``call``. Raises Unavailable if the replica stops first."""
        task = asyncio.ensure_future(call)
        closing = asyncio.ensure_future(self._closing.wait())
        try:
            await asyncio.wait({task, closing}, return_when=asyncio.FIRST_COMPLETED)
            if not task.done():
                raise Unavailable("this replica is stopping: send the request again")
            return task.result()
        finally:
            task.cancel()
            closing.cancel()

    async def follow(
        self,
        principal: Principal,
        query: EventQuery,
        receive: Receive,
        send: Send,
        abort: Callable[[], None] | None = None,
    ) -> None:
        """Send events after ``query.since`` (or new ones only) until the client disconnects.

        ``abort`` cuts the connection; a normal close would wait for a client that does not read.
        Raises Forbidden, ValidationFailed, Overloaded, all before the answer begins.
        """
        begin = await start(self._context, principal, query)
        if self._followers >= FOLLOWERS_MAX or self._closing.is_set():
            raise Overloaded(
                f"{self._followers} clients are already following events on this replica: try "
                "again later"
            )
        self._followers += 1
        ends: set[asyncio.Future[Any]] = {
            asyncio.create_task(until_gone(receive), name="event-stream-client"),
            asyncio.create_task(self._closing.wait(), name="event-stream-closing"),
        }
        reader = self._context.progress.subscribe() if query.progress else None
        rows = None
        if query.objects:
            at = ClusterRevision(epoch_of(self._context.state), begin.revision, begin.seq)
            rows = ObjectReader(self._feed, principal, query.objects, at)
        follower = _Follower(self._context, principal, query, send, begin.seq, reader, rows)
        try:
            await follower.run(begin, ends)
        except TimeoutError:
            log.info(
                "closed an event stream whose client read nothing for %g s after %s",
                SEND_TIMEOUT_S,
                follower.place(),
            )
            if abort is not None:
                abort()
        finally:
            self._followers -= 1
            for task in ends:
                task.cancel()
            if reader is not None:
                reader.close()


class _Follower:
    """One follower, with its position in history and the last position sent to it."""

    def __init__(
        self,
        context: Context,
        principal: Principal,
        query: EventQuery,
        send: Send,
        since: int,
        reader: ProgressReader | None,
        rows: ObjectReader | None,
    ) -> None:
        self._context = context
        self._principal = principal
        self._query = query
        self._objects = FollowedObjects(context, principal, query.object)
        self._send = send
        self._reader = reader
        self._rows = rows
        # Frames that are sent together.
        self._out = bytearray()
        # The last event of the group that is being sent; None between two groups.
        self._until: int | None = None
        self._group_s = 0.0
        # Whether frames were sent that the last id does not cover.
        self._is_behind = False
        self._since = since
        self._last_sent = since
        self._sent_s = 0.0
        # When the login was last checked, and the version of the records that decide about it.
        self._checked = (-1, 0.0)

    def place(self) -> str:
        """Return the id from which the follower continues."""
        return self._id_after(self._since)

    def _id_after(self, seq: int) -> str:
        """Return the id of a client that has all events up to ``seq``."""
        if self._rows is None:
            return event_id(epoch_of(self._context.state), seq)
        return str(replace(self._rows.at, seq=seq))

    async def run(self, begin: Start, ends: set[asyncio.Future[Any]]) -> None:
        """Send until one of ``ends`` is done. Raises TimeoutError if the client does not read."""
        headers = [(b"content-type", EVENT_STREAM.encode()), UNBUFFERED]
        await self._send({"type": "http.response.start", "status": 200, "headers": headers})
        # One piece for both, so that a client that is cut off here has read neither or both.
        first = self._place(b"resync", GAP) if begin.gap else self._position()
        await self._part(b"retry: %d\n" % RETRY_MS + first)
        detail = "the replica is stopping: follow again from this id"
        try:
            await self._follow(ends)
        except Unavailable as error:
            log.warning("an event stream ended after %s: %s", self.place(), error)
            detail = f"{error}; then follow again from this id"
        except Unauthenticated as error:
            log.info("closed the event stream of %s: %s", self._principal.name, error)
            detail = str(error)
        # Tells a connected client where to resume; for a disconnected one it does no harm.
        self._out += self._place(b"resume", detail)
        await self._flush()
        await self._send({"type": "http.response.body", "body": b"", "more_body": False})

    async def _follow(self, ends: set[asyncio.Future[Any]]) -> None:
        moved: asyncio.Future[Any] | None = None
        try:
            while not any(end.done() for end in ends):
                # Armed before history is read, so that a commit in between still wakes this loop.
                changed = self._context.state.changes.next()
                if self._reader is not None and (moved is None or moved.done()):
                    moved = asyncio.create_task(self._reader.wait(), name="event-stream-progress")
                try:
                    complete = await self._send_events()
                    if complete:
                        await self._wait({changed, *ends, *([moved] if moved else [])})
                        await self._hold(ends)
                finally:
                    changed.cancel()
        finally:
            if moved is not None:
                moved.cancel()

    async def _send_events(self) -> bool:
        """Send the next range of events, and progress; return whether that were all events.

        Before the first range of a group, send its objects.
        """
        context, principal, query = self._context, self._principal, self._query
        self._check_login()
        if self._rows is not None and self._until is None:
            await self._send_objects(self._rows)
        objects = self._objects.ids()
        event_range: EventRange = await followed(
            context, principal, query, objects, self._since, self._until
        )
        self._since = event_range.seq
        if event_range.entries:
            epoch = epoch_of(context.state)
            views = (event_view(event, epoch) for event in events_of(event_range))
            self._out += b"".join(render(view, self._id_after(view.seq)) for view in views)
            self._last_sent = event_range.entries[-1].seq
            self._is_behind = self._rows is not None and self._last_sent < self._since
        if event_range.complete:
            self._until = None
        is_far = self._since - self._last_sent >= FOLLOW_STEP
        if is_far or (self._is_behind and event_range.complete):
            self._out += self._position()
        if self._reader is not None:
            frames = shown_progress(context, principal, objects, self._reader.take())
            self._out += b"".join(b"event: progress\ndata: %s\n\n" % to_json(f) for f in frames)
        await self._flush()
        return event_range.complete

    async def _send_objects(self, rows: ObjectReader) -> None:
        """Send the latest rows of all objects that have changed, and begin a group of events."""
        loop = asyncio.get_running_loop()
        self._group_s = slice_s = loop.time()
        group = rows.next_group()
        self._until = group.moment.seq
        if group.frames is None:
            if group.moment.epoch != rows.at.epoch:
                self._since = group.moment.seq
            rows.at = group.moment
            self._out += self._place(b"resync", GAP)
            return
        head = b"event: object\nid: %s\ndata: " % self.place().encode()
        async for frame in group.frames:
            if frame:
                self._out += b"%s%s\n\n" % (head, frame)
                self._is_behind = True
            if len(self._out) >= PART_BYTES or loop.time() - slice_s >= SLICE_S:
                await self._flush()
                await asyncio.sleep(0)
                self._check_login()
                slice_s = loop.time()
        rows.at = group.moment

    async def _hold(self, ends: set[asyncio.Future[Any]]) -> None:
        """Wait until the next group of objects may begin, or the stream ends."""
        left_s = self._group_s + GROUP_S - asyncio.get_running_loop().time()
        if self._rows is not None and left_s > 0:
            await asyncio.wait(ends, timeout=left_s, return_when=asyncio.FIRST_COMPLETED)

    def _check_login(self) -> None:
        """Raise Unauthenticated if the follower may no longer see what it asked for."""
        version, at_s = self._checked
        now_s = asyncio.get_running_loop().time()
        if version == self._context.state.identity_version and now_s - at_s < POLL_S:
            return
        if not may_follow(self._context, self._principal, self._query):
            raise Unauthenticated(LOGIN_ENDED)
        self._checked = (self._context.state.identity_version, now_s)

    async def _wait(self, signs: set[asyncio.Future[Any]]) -> None:
        """Wait until there may be something to send; send a heartbeat when one is due."""
        left_s = self._sent_s + HEARTBEAT_S - asyncio.get_running_loop().time()
        if left_s > 0:
            timeout_s = min(left_s, POLL_S)
            await asyncio.wait(signs, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
        else:
            await self._part(HEARTBEAT + self._position())

    def _position(self) -> bytes:
        self._last_sent, self._is_behind = self._since, False
        return b"id: %s\n\n" % self.place().encode()

    def _place(self, name: bytes, detail: str) -> bytes:
        data = to_json(Place(self.place(), detail))
        return b"event: %s\nid: %s\ndata: %s\n\n" % (name, self.place().encode(), data)

    async def _flush(self) -> None:
        if self._out:
            body = bytes(self._out)
            self._out.clear()
            await self._part(body)

    async def _part(self, body: bytes) -> None:
        async with asyncio.timeout(SEND_TIMEOUT_S):
            await self._send({"type": "http.response.body", "body": body, "more_body": True})
        self._sent_s = asyncio.get_running_loop().time()


def render(view: EventView, place: str) -> bytes:
    """Return one event in the stream's format; JSON has no newline of its own."""
    return b"id: %s\ndata: %s\n\n" % (place.encode(), to_json(view))

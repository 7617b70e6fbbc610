"""Reads event streams at the ASGI boundary, as a slow or departing client does."""

from __future__ import annotations

import asyncio
import json
from typing import Any

from msgspec import Struct
from starlette.applications import Starlette
from starlette.types import Message

from tests.worlds.api.world import World

# More turns of the loop than a group of some hundred frames takes.
TURNS = 300


class Frame(Struct, frozen=True):
    """One frame; ``name`` is empty for an event, ``data`` None for an id alone."""

    name: str
    id: str
    data: Any


class Reader:
    """A client of the stream at the ASGI boundary; it may be slow, and may go away."""

    def __init__(
        self,
        world: World,
        query: str = "",
        last_event_id: str = "",
        token: str = "",
        tenant: str = "",
        app: Starlette | None = None,
    ) -> None:
        self.chunks: asyncio.Queue[bytes] = asyncio.Queue()
        self.status = 0
        self.aborted = False
        self.may_take = asyncio.Event()
        self.may_take.set()
        self._gone = asyncio.Event()
        headers = [
            (b"authorization", f"Bearer {token or world.token}".encode()),
            (b"accept", b"text/event-stream"),
        ]
        if last_event_id:
            headers.append((b"last-event-id", last_event_id.encode()))
        if tenant:
            headers.append((b"x-novacron-tenant", tenant.encode()))
        self.app = app or world.app()
        scope: dict[str, Any] = {
            "type": "http",
            "method": "GET",
            "path": "/api/v1/events",
            "raw_path": b"/api/v1/events",
            "root_path": "",
            "query_string": query.encode(),
            "headers": headers,
            "client": ("127.0.0.1", 1),
            "novacron.abort": self._abort,
        }
        self.task = asyncio.create_task(self.app(scope, self._receive, self._send))

    def leave(self) -> None:
        self._gone.set()

    async def frames(self) -> list[Frame]:
        """Return all frames that are there once the stream has nothing more to send."""
        found: list[Frame] = []
        for _ in range(TURNS):
            await asyncio.sleep(0)
            while not self.chunks.empty():
                found += frames_of(self.chunks.get_nowait())
        return found

    async def events(self, count: int) -> list[dict[str, Any]]:
        """Return the next events, each checked to carry its own id."""
        found: list[dict[str, Any]] = []
        async with asyncio.timeout(5):
            while len(found) < count:
                found += _parse(await self.chunks.get())
        assert len(found) == count
        return found

    def _abort(self) -> None:
        self.aborted = True

    async def _receive(self) -> Message:
        await self._gone.wait()
        return {"type": "http.disconnect"}

    async def _send(self, message: Message) -> None:
        if message["type"] == "http.response.start":
            self.status = message["status"]
            return
        await self.may_take.wait()
        self.chunks.put_nowait(message["body"])


def _parse(chunk: bytes) -> list[dict[str, Any]]:
    events = []
    for block in chunk.decode().split("\n\n"):
        lines = dict(line.split(": ", 1) for line in block.splitlines() if not line.startswith(":"))
        if "data" in lines and "event" not in lines:
            event: dict[str, Any] = json.loads(lines["data"])
            assert event["id"] == lines["id"]
            events.append(event)
    return events


def frames_of(chunk: bytes) -> list[Frame]:
    """Return the frames in a part of a stream, without comments and waiting times."""
    found = []
    for text in chunk.decode().split("\n\n"):
        fields = dict(line.partition(": ")[::2] for line in text.splitlines() if line[:1] != ":")
        if fields.keys() & {"id", "data"}:
            data = json.loads(fields["data"]) if "data" in fields else None
            found.append(Frame(fields.get("event", ""), fields.get("id", ""), data))
    return found

"""Follows events: opens a new stream where the previous one was cut.

Each request carries the id of the last frame received, so that a cut, a restart or an election
neither skips nor repeats events.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

import msgspec
from msgspec import Struct

from controlplane.cli.answers.event import Place
from controlplane.cli.core.client import BASE, Query, decode
from controlplane.cli.core.errors import ApiProblem, Exit, Unreachable
from controlplane.cli.core.invocation import Invocation
from shared.runtime.retry import Backoff

# An election or a restart takes seconds; a client that follows for days must not flood a replica.
BACKOFF = Backoff(first_s=0.5, cap_s=5.0)


class Frame(Struct):
    """One server-sent event; ``event`` is its type, and empty if it has none."""

    event: str = ""
    id: str = ""
    data: bytes = b""


def follow(invocation: Invocation, query: Query, since: str) -> Iterator[msgspec.Raw]:
    """Yield the events after ``since``, undecoded, until Ctrl-C.

    Raises ApiProblem for an error that does not pass by waiting.
    """
    streams = _Streams(invocation, query, since)
    while True:
        try:
            yield from streams.next()
        except (Unreachable, ApiProblem) as error:
            if error.exit_with() is not Exit.UNREACHABLE:
                raise
            invocation.terminal.tell(f"{error}; retrying")
        invocation.terminal.sleep(next(streams.delays))


class _Streams:
    """Opens streams; ``delays`` between them start from the shortest again after each event."""

    def __init__(self, invocation: Invocation, query: Query, since: str) -> None:
        self._invocation = invocation
        self._query = query
        self._last = since
        self.delays = BACKOFF.delays(invocation.rng)

    def next(self) -> Iterator[msgspec.Raw]:
        """Open a stream where the previous one ended, and yield its events until it ends."""
        client = self._invocation.client
        with client.stream(f"{BASE}/events", self._query, self._last) as lines:
            for frame in frames(lines):
                if frame.event == "resync":
                    place = decode(frame.data, Place)
                    self._invocation.terminal.tell(f"some events are missing here: {place.detail}")
                elif frame.data and frame.event in ("", "message"):
                    yield msgspec.Raw(frame.data)
                # Only after the yield: an event that the caller did not process must come again.
                self._last = frame.id or self._last
                self.delays = BACKOFF.delays(self._invocation.rng)


def frames(lines: Iterable[bytes]) -> Iterator[Frame]:
    """Assemble lines into frames; drops a frame that the end of the stream cuts off."""
    frame = Frame()
    for line in lines:
        if line == b"":
            if frame != Frame():
                yield frame
            frame = Frame()
            continue
        name, _, value = line.partition(b":")
        value = value.removeprefix(b" ")
        if name == b"event":
            frame.event = value.decode("utf-8", "replace")
        elif name == b"id":
            frame.id = value.decode("utf-8", "replace")
        elif name == b"data":
            frame.data += (b"\n" if frame.data else b"") + value

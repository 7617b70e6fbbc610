"""Parses a stream of server-sent events."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from msgspec import Struct

MEDIA_TYPE = "text/event-stream"


class Frame(Struct):
    """One server-sent event; ``event`` is its type, and empty if it has none."""

    event: str = ""
    id: str = ""
    data: bytes = b""

    @property
    def is_event(self) -> bool:
        """Whether ``data`` is an event of the cluster."""
        return bool(self.data) and self.event in ("", "message")

    @property
    def is_resync(self) -> bool:
        """Whether events are missing before this frame."""
        return self.event == "resync"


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

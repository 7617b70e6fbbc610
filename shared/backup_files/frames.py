"""Defines the frames in which a helper answers. Standard library only: the helper runs this too.

A request is a line of JSON, and an empty line cancels it. An answer is a series of frames, each
with a kind and a length, up to an END. File names are bytes, which JSON carries as Latin-1.
"""

from __future__ import annotations

import json
import struct
from collections.abc import Iterator

FILE_SYSTEM, ENTRY, DATA, END = b"F", b"E", b"D", b"Z"
CANCEL = b"\n"
# Each port of a helper serves one request at a time.
PORTS = 4
PAYLOAD_BYTES_MAX = 256 * 1024
# The holes of a file beyond this number are sent as zeros. Their map fits into one frame.
EXTENTS_MAX = 4096
# The codes of an END that reports a failure. After IO_ERROR, a helper is of no further use.
NOT_FOUND, UNREADABLE, IO_ERROR = "not_found", "unreadable", "io_error"
# The agent's own answer to a download past its limit.
BUSY = "busy"

_HEAD = struct.Struct(">cI")


class BadFrame(ValueError):
    pass


def head(kind: bytes, length: int) -> bytes:
    return _HEAD.pack(kind, length)


def frame(kind: bytes, payload: bytes) -> bytes:
    return head(kind, len(payload)) + payload


def json_frame(kind: bytes, fields: object) -> bytes:
    return frame(kind, json.dumps(fields, separators=(",", ":")).encode())


class Decoder:
    """Splits one answer into its frames, and buffers at most one of them."""

    def __init__(self) -> None:
        self.has_ended = False
        self._buffer = b""
        self._data_left = 0

    @property
    def is_within_data(self) -> bool:
        return self._data_left > 0

    def feed(self, piece: bytes) -> Iterator[tuple[bytes, memoryview]]:
        """Yield kinds and payloads; that of DATA may come in several parts. Raises BadFrame."""
        rest, self._buffer = memoryview(self._buffer + piece), b""
        while rest:
            if self.has_ended:
                raise BadFrame("data follows the end of its answer")
            if self._data_left:
                part, rest = rest[: self._data_left], rest[self._data_left :]
                self._data_left -= len(part)
                yield DATA, part
                continue
            if len(rest) < _HEAD.size:
                break
            kind, length = _HEAD.unpack_from(rest)
            if kind not in (FILE_SYSTEM, ENTRY, DATA, END) or not 0 < length <= PAYLOAD_BYTES_MAX:
                raise BadFrame("a frame has an unknown kind or an invalid length")
            if kind == DATA:
                self._data_left, rest = length, rest[_HEAD.size :]
                continue
            if len(rest) < (end := _HEAD.size + length):
                break
            payload, rest, self.has_ended = rest[_HEAD.size : end], rest[end:], kind == END
            yield kind, payload
        self._buffer = bytes(rest)

"""Reads a disk from an NBD server, with several requests in flight at a time.

It speaks the fixed newstyle handshake with structured replies, and asks for two maps of the disk:
what holds data, and what has changed (QEMU's dirty bitmap). The vault's engine imports this module,
so it needs only the standard library.
"""

from __future__ import annotations

import contextlib
import errno
import os
import socket
import struct
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

from shared.disk_stream.nbd_protocol import (
    ACK,
    ALLOCATION,
    BLOCK_STATUS,
    CHANGES,
    CHUNK_ERROR,
    DATA,
    DISCONNECT,
    FIXED_NEWSTYLE,
    GO,
    GREETING,
    INFO,
    INFO_EXPORT,
    LAST_CHUNK,
    META_CONTEXT,
    NO_DATA,
    NO_ZEROES,
    OPTION_ERROR,
    OPTION_MAGIC,
    OPTION_REPLY_MAGIC,
    READ,
    REQUEST,
    REQUEST_MAGIC,
    SET_META_CONTEXT,
    SIMPLE_REPLY_MAGIC,
    STATUS,
    STRUCTURED_REPLY,
    STRUCTURED_REPLY_MAGIC,
)

# QEMU's server works on so many at once.
REQUESTS_MAX = 16
# The length of a request is a number of 32 bits; QEMU wants whole sectors.
STATUS_BYTES_MAX = 1 << 31


class Extent(NamedTuple):
    offset: int
    length: int
    flags: int


class _Reading:
    """A read request in flight. ``is_hole`` until any data has come."""

    def __init__(self, offset: int, length: int) -> None:
        self.offset = offset
        self.data = bytearray(length)
        self.is_hole = True
        self.is_complete = False


class NbdClient:
    """Connects to one export.

    ``failure`` returns the exception to raise for a broken connection or an error of the server,
    given the reason.
    """

    def __init__(
        self, connection: socket.socket, export: str, failure: Callable[[str], Exception]
    ) -> None:
        self._failure = failure
        self._connection = connection
        self._input = connection.makefile("rb", buffering=1 << 18)
        self._export = export
        self._handle = 0
        self._contexts: dict[int, str] = {}
        self._readings: dict[int, _Reading] = {}
        self.size = 0
        try:
            self._handshake()
        except OSError as error:
            raise self._cut(error) from error

    def maps(self, start: int = 0, end: int | None = None) -> dict[str, list[Extent]]:
        """Return the extents of a range, by default the whole disk, for each map of the server."""
        found: dict[str, list[Extent]] = {name: [] for name in self._contexts.values()}
        offset, end = start, self.size if end is None else end
        while found and offset < end:
            answers = self._block_status(offset, min(STATUS_BYTES_MAX, end - offset))
            # Each map may end at another place; what one has beyond the others is asked for again.
            covered = min(sum(length for length, _ in extents) for extents in answers.values())
            covered = min(covered, end - offset)
            for name, extents in answers.items():
                found[name] += _cut_off(extents, offset, covered)
            offset += covered
        return found

    def read(self, ranges: Iterable[tuple[int, int]]) -> Iterator[bytearray | None]:
        """Yield the data of each range (offset, length) in order; None for a hole."""
        waiting: deque[_Reading] = deque()
        try:
            for offset, length in ranges:
                if len(waiting) == REQUESTS_MAX:
                    yield self._finish(waiting.popleft())
                reading = _Reading(offset, length)
                self._readings[self._ask(READ, offset, length)] = reading
                waiting.append(reading)
            while waiting:
                yield self._finish(waiting.popleft())
        except OSError as error:
            raise self._cut(error) from error

    def close(self) -> None:
        """End the session in order; a server that has gone is no fault."""
        with contextlib.suppress(OSError):
            self._ask(DISCONNECT, 0, 0)
        self._input.close()
        self._connection.close()

    def _handshake(self) -> None:
        if self._take(8) != GREETING or self._take(8) != struct.pack(">Q", OPTION_MAGIC):
            raise ConnectionError("the NBD response is invalid")
        (flags,) = struct.unpack(">H", self._take(2))
        self._connection.sendall(struct.pack(">I", flags & (FIXED_NEWSTYLE | NO_ZEROES)))
        self._option(STRUCTURED_REPLY, b"")
        name = self._export.encode()
        export = struct.pack(">I", len(name)) + name
        wanted = [context.encode() for context in (ALLOCATION, CHANGES)]
        queries = b"".join(struct.pack(">I", len(each)) + each for each in wanted)
        for kind, body in self._option(SET_META_CONTEXT, export + struct.pack(">I", 2) + queries):
            if kind == META_CONTEXT:
                self._contexts[struct.unpack(">I", body[:4])[0]] = body[4:].decode()
        for kind, body in self._option(GO, export + struct.pack(">H", 0)):
            if kind == INFO and struct.unpack(">H", body[:2]) == (INFO_EXPORT,):
                (self.size,) = struct.unpack(">Q", body[2:10])

    def _option(self, option: int, data: bytes) -> list[tuple[int, bytes]]:
        """Send an option and return the replies to it."""
        self._connection.sendall(struct.pack(">QII", OPTION_MAGIC, option, len(data)) + data)
        replies: list[tuple[int, bytes]] = []
        while True:
            magic, _, kind, length = struct.unpack(">QIII", self._take(20))
            body = self._take(length)
            if magic != OPTION_REPLY_MAGIC:
                raise ConnectionError("the NBD response is invalid")
            if kind & OPTION_ERROR:
                reason = body.decode(errors="replace") or f"error {kind - OPTION_ERROR}"
                raise ConnectionError(f"the request was rejected: {reason}")
            if kind == ACK:
                return replies
            replies.append((kind, body))

    def _ask(self, command: int, offset: int, length: int) -> int:
        self._handle += 1
        self._connection.sendall(
            REQUEST.pack(REQUEST_MAGIC, 0, command, self._handle, offset, length)
        )
        return self._handle

    def _block_status(self, offset: int, length: int) -> dict[str, list[tuple[int, int]]]:
        """Return pairs of length and flags for each map, from ``offset`` on."""
        found = {}
        try:
            self._ask(BLOCK_STATUS, offset, length)
            is_last = False
            while not is_last:
                is_last, _, kind, left = self._chunk()
                body = self._take(left)
                if kind == STATUS:
                    (context,) = struct.unpack(">I", body[:4])
                    found[self._contexts[context]] = list(struct.iter_unpack(">II", body[4:]))
        except OSError as error:
            raise self._cut(error) from error
        if len(found) != len(self._contexts) or not all(found.values()):
            raise self._cut(ConnectionError("an NBD extent response is incomplete"))
        return found

    def _finish(self, reading: _Reading) -> bytearray | None:
        """Take replies until this one is complete; those of others may come first."""
        while not reading.is_complete:
            is_last, handle, kind, left = self._chunk()
            other = self._readings[handle]
            if kind == DATA:
                (offset,) = struct.unpack(">Q", self._take(8))
                start = offset - other.offset
                with memoryview(other.data) as whole:
                    self._take_into(whole[start : start + left - 8])
                other.is_hole = False
            else:
                self._take(left)  # the data of a hole is zero already
            if is_last:
                other.is_complete = True
                del self._readings[handle]
        return None if reading.is_hole else reading.data

    def _chunk(self) -> tuple[bool, int, int, int]:
        """Return whether it is the reply's last chunk, its request, its kind and body length."""
        (magic,) = struct.unpack(">I", self._take(4))
        if magic == SIMPLE_REPLY_MAGIC:
            error, handle = struct.unpack(">IQ", self._take(12))
            if error:
                raise OSError(error, os.strerror(error))
            return True, handle, NO_DATA, 0
        if magic != STRUCTURED_REPLY_MAGIC:
            raise ConnectionError("the NBD response is invalid")
        flags, kind, handle, length = struct.unpack(">HHQI", self._take(16))
        if kind & CHUNK_ERROR:
            (number,) = struct.unpack(">I", self._take(length)[:4])
            raise OSError(number, os.strerror(number))
        return bool(flags & LAST_CHUNK), handle, kind, length

    def _take(self, count: int) -> bytes:
        data: bytes = self._input.read(count)
        if len(data) < count:
            raise ConnectionResetError(errno.ECONNRESET, "the connection was lost")
        return data

    def _take_into(self, view: memoryview) -> None:
        if self._input.readinto(view) != len(view):
            raise ConnectionResetError(errno.ECONNRESET, "the connection was lost")

    def _cut(self, error: OSError) -> Exception:
        return self._failure(error.strerror or str(error))


def _cut_off(extents: list[tuple[int, int]], offset: int, covered: int) -> Iterator[Extent]:
    """Yield extents from ``offset`` on, up to ``covered`` bytes."""
    end = offset + covered
    for length, flags in extents:
        if offset >= end:
            return
        yield Extent(offset, min(length, end - offset), flags)
        offset += length

"""Implements ``streams.VolumeData`` for RBD images. Blocks; runs in the driver's threads."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Iterator
from typing import Any

from agent.libvirt.storage.ceph_client import CephClient
from agent.libvirt.storage.streams import Piece
from shared.text.units import KIB, MIB

# The size of one RBD object.
_REQUEST_BYTES = 4 * MIB
_EMPTY_CLUSTER = bytes(64 * KIB)


class RbdData:
    """An image's data ends with its last written byte, or at ``length`` if that is given."""

    def __init__(
        self, client: CephClient, loop: asyncio.AbstractEventLoop, name: str, length: int
    ) -> None:
        self._client = client
        self._loop = loop
        self._name = name
        self._length = length

    def sizes(self) -> tuple[int, int]:
        extents = self._call("extents")
        return max(map(sum, extents), default=0), sum(length for _, length in extents)

    def read(self, offset: int, size_bytes: int) -> bytes:
        return bytes(self._call("read", offset, size_bytes))

    @contextlib.contextmanager
    def reader(self, offset: int) -> Iterator[Iterator[Piece]]:
        yield self._pieces(offset)

    @contextlib.contextmanager
    def writer(self) -> Iterator[Callable[[Piece], None]]:
        offset, buffer, ends_in_hole = 0, bytearray(), False

        def flush() -> None:
            nonlocal offset
            if buffer:
                self._call("write", offset, data=bytes(buffer))
            offset += len(buffer)
            buffer.clear()

        def write(piece: Piece) -> None:
            nonlocal offset, ends_in_hole
            ends_in_hole = isinstance(piece, int)
            if isinstance(piece, int):
                flush()
                offset += piece
                return
            buffer.extend(piece)
            if len(buffer) >= _REQUEST_BYTES:
                flush()

        try:
            yield write
            if ends_in_hole:  # a last byte records the length
                self._call("write", offset - 1, data=b"\0")
            flush()
        finally:
            self._call("close")

    def _pieces(self, offset: int) -> Iterator[Piece]:
        for begin, length in self._call("extents"):
            if begin > offset:
                yield begin - offset
                offset = begin
            end = min(begin + length, self._length or begin + length)
            for start in range(offset, end, _REQUEST_BYTES):
                yield from _with_holes(self.read(start, min(_REQUEST_BYTES, end - start)))
            offset = max(offset, end)
        if self._length > offset:
            yield self._length - offset

    def _call(self, call: str, *args: object, data: bytes = b"") -> Any:
        request = self._client.call(call, self._name, *args, data=data, patient=True)
        return asyncio.run_coroutine_threadsafe(request, self._loop).result()


def _with_holes(data: bytes) -> Iterator[Piece]:
    """Yield an object's clusters; Ceph does not tell which of them a guest has discarded."""
    for begin in range(0, len(data), len(_EMPTY_CLUSTER)):
        cluster = data[begin : begin + len(_EMPTY_CLUSTER)]
        yield len(cluster) if cluster == _EMPTY_CLUSTER else cluster

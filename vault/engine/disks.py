"""Reads a backed-up disk at any place, from the chunks of its archive."""

from __future__ import annotations

import errno
import itertools
import threading
from array import array
from collections import OrderedDict
from collections.abc import Callable, Iterator
from typing import Any

from vault.engine import damage
from vault.engine.repositories import Opened

_ID_BYTES = 32
MIB = 1024 * 1024
# Clients read a chunk in consecutive parts, so decompressed chunks are cached.
CACHED_CHUNKS_MAX = 64
# From a repository behind ssh, the next chunks come along with one that follows its neighbour.
AHEAD = 8


class DamagedDisk(OSError):
    """A part of a backed-up disk is damaged or lost. Its number is EIO, as for a real disk."""

    def __init__(self, disk: str, offset: int) -> None:
        super().__init__(errno.EIO, f"disk {disk} is damaged at {offset // MIB} MiB")


class TargetGone(Exception):
    """A repository cannot be read at the moment, which says nothing about its data."""


class ArchivedDisk:
    """Safe to use from several threads, with one lock for all disks of a repository.

    ``report`` is notified of damage before a reader is. With ``allow_damaged``, lost parts are
    zeros. ``lost`` has the numbers of those that were read.
    """

    def __init__(
        self,
        name: str,
        item: Any,
        opened: Opened,
        lock: threading.Lock,
        *,
        allow_damaged: bool = False,
        report: Callable[[DamagedDisk], None] | None = None,
    ) -> None:
        self.name = name
        self.lost: set[int] = set()
        self._allow_damaged = allow_damaged
        self._report = report
        chunks = damage.saved_chunks(item)
        self.size: int = item.size
        self._opened = opened
        self._lock = lock
        # Packed: a disk of 1 TiB has a million chunks.
        self._ids = b"".join(chunk.id for chunk in chunks)
        self._starts = array("Q", [0, *itertools.accumulate(each.size for each in chunks)])
        self._zeros = {
            opened.key.id_hash(bytes(length)) for length in {each.size for each in chunks}
        }
        self._cache: OrderedDict[int, bytes] = OrderedDict()
        self._last = -2
        self.bytes_read = 0

    def read(self, offset: int, length: int) -> Iterator[bytes | memoryview | int]:
        """Yield the content in pieces; a hole is its length. Raises DamagedDisk, TargetGone."""
        end = offset + length
        self.bytes_read += length
        while offset < end:
            number = self._number(offset)
            start, after = self._starts[number], min(self._starts[number + 1], end)
            if self._is_hole(number):
                yield after - offset
            else:
                yield memoryview(self._chunk(number))[offset - start : after - start]
            offset = after

    def extents(self, offset: int, length: int) -> Iterator[tuple[int, bool]]:
        """Yield lengths from ``offset`` on, and whether there is data."""
        end, joined, is_data = offset + length, 0, False
        while offset < end:
            number = self._number(offset)
            after = min(self._starts[number + 1], end)
            if joined and is_data == self._is_hole(number):
                yield joined, is_data
                joined = 0
            is_data = not self._is_hole(number)
            joined += after - offset
            offset = after
        yield joined, is_data

    def _number(self, offset: int) -> int:
        """Return the number of the chunk at an offset; all but the last are equally long."""
        return min(int(offset // self._starts[1]), len(self._starts) - 2)

    def _id(self, number: int) -> bytes:
        return self._ids[number * _ID_BYTES : (number + 1) * _ID_BYTES]

    def _is_hole(self, number: int) -> bool:
        return self._id(number) in self._zeros

    def _chunk(self, number: int) -> bytes:
        with self._lock:
            if number not in self._cache:
                self._fetch(number)
            self._last = number
            self._cache.move_to_end(number)
            return self._cache[number]

    def _fetch(self, number: int) -> None:
        wanted = [number]
        if number == self._last + 1:
            following = range(number + 1, min(number + AHEAD, len(self._starts) - 1))
            wanted += [each for each in following if not self._is_hole(each)]
        ids = [self._id(each) for each in wanted]
        try:
            found = self._opened.repository.get_many(ids)
            for each, chunk, data in zip(wanted, ids, found, strict=True):
                self._cache[each] = self._opened.key.decrypt(chunk, data)
        except Exception as error:
            if not damage.is_loss(self._opened, error):
                raise TargetGone(str(error)) from error
            if number not in self._cache:
                self._replace(number)
        while len(self._cache) > CACHED_CHUNKS_MAX:
            self._cache.popitem(last=False)

    def _replace(self, number: int) -> None:
        """Put zeros in place of a lost chunk, if that is allowed. Raises DamagedDisk."""
        damage.note(self._opened.repository, damaged={self._id(number)})
        if not self._allow_damaged:
            error = DamagedDisk(self.name, self._starts[number])
            if self._report is not None:
                self._report(error)
            raise error
        self.lost.add(number)
        self._cache[number] = bytes(self._starts[number + 1] - self._starts[number])

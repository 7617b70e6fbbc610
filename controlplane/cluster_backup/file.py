"""Reads a backup file, and checks all of it before any part is used."""

from __future__ import annotations

import gzip
import zlib
from collections.abc import Iterator
from datetime import date
from io import BufferedIOBase
from itertools import groupby
from pathlib import Path

from controlplane.cluster_backup.format import LEDGER_KEY, BackupReader, Entry, Frame, Key, Summary
from shared.errors import RecordUnreadable
from shared.records.history_entries import HistoryEntry
from shared.runtime.codec import unpack

PIECE_BYTES = 1024 * 1024
# Entries of history held in memory at a time: one SQLite transaction each.
ENTRIES_AT_ONCE = 1000
_GZIP_MAGIC = b"\x1f\x8b"


class BackupFile:
    """A backup on disk, which may be packed with gzip.

    Methods raise RecordUnreadable if it is damaged, or OSError.
    """

    def __init__(self, path: Path) -> None:
        self._path = path

    def check(self) -> Summary:
        """Read the whole file, and return a summary."""
        reading = BackupReader()
        for _ in self._frames(reading):
            pass  # reading a frame checks it
        return reading.finished()

    def keys(self) -> list[tuple[str, bytes]]:
        """Return etcd's keys and values."""
        return [(key, value) for key, value in self._keys() if not key.startswith(LEDGER_KEY)]

    def ledger_files(self) -> Iterator[tuple[date, bytes]]:
        """Yield the files of the ledger's last days."""
        for key, parts in groupby(self._keys(), key=lambda item: item[0]):
            if key.startswith(LEDGER_KEY):
                day = date.fromisoformat(key.removeprefix(LEDGER_KEY))
                yield day, b"".join(value for _, value in parts)

    def history(self) -> Iterator[list[HistoryEntry]]:
        """Yield the replica's copy of history, oldest first, in lists of limited size."""
        some: list[HistoryEntry] = []
        for frame in self._frames(BackupReader()):
            if isinstance(frame, Entry):
                some.append(unpack(frame.body, HistoryEntry))  # type: ignore[arg-type]
            if len(some) == ENTRIES_AT_ONCE:
                yield some
                some = []
        if some:
            yield some

    def _keys(self) -> Iterator[tuple[str, bytes]]:
        for frame in self._frames(BackupReader()):
            if isinstance(frame, Key):
                yield frame.key.decode("utf-8", "surrogateescape"), frame.value

    def _frames(self, reading: BackupReader) -> Iterator[Frame]:
        with self._opened() as file:
            try:
                while piece := file.read(PIECE_BYTES):
                    yield from reading.feed(piece)
            except (EOFError, gzip.BadGzipFile, zlib.error) as error:
                raise RecordUnreadable(f"the backup is damaged: {error}") from error

    def _opened(self) -> BufferedIOBase:
        with self._path.open("rb") as file:
            is_packed = file.read(len(_GZIP_MAGIC)) == _GZIP_MAGIC
        return gzip.open(self._path) if is_packed else self._path.open("rb")

"""Stores MessagePack records in a file that only grows: durable once ``append`` returns.

A record that a crash cut short at the end of the file is dropped: its append never returned. The
file is rewritten, and replaced in one rename, when most of its records are outdated.
"""

from __future__ import annotations

import os
import zlib
from collections.abc import Sequence
from io import FileIO
from pathlib import Path
from typing import Protocol

import msgpack

from shared.errors import RecordUnreadable
from shared.runtime.durable_files import sync_directory

# The most that an interrupted append can leave: records are a tenth of it. More is damage.
TORN_BYTES_MAX = 4096
# Disks write whole blocks, so a crash can leave the one without the other.
_BLOCK_BYTES = 4096


class AppendLog(Protocol):
    def read(self) -> list[bytes]:
        """Return all records, oldest first."""
        ...

    def append(self, record: bytes) -> None:
        """Add a record that survives a crash of the machine once this returns."""
        ...

    def rewrite(self, records: Sequence[bytes]) -> None:
        """Replace all records atomically."""
        ...


class FileLog:
    """One file; each record is a MessagePack pair of its CRC-32 and its bytes.

    Raises RecordUnreadable when a record in the middle is damaged: the agent must not act on part
    of its facts.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        self._cut_torn_end()
        # Unbuffered: what an append could not write must not follow later.
        self._file = path.open("ab", buffering=0)
        self._whole_bytes = path.stat().st_size
        self._has_durable_name = True

    def read(self) -> list[bytes]:
        return read_records(self._path)

    def append(self, record: bytes) -> None:
        if not self._has_durable_name:
            self._make_name_last()
        if os.fstat(self._file.fileno()).st_size > self._whole_bytes:
            self._file.truncate(self._whole_bytes)  # the append before failed
        framed = _framed(record)
        _append(self._file, framed)
        os.fdatasync(self._file.fileno())
        self._whole_bytes += len(framed)

    def rewrite(self, records: Sequence[bytes]) -> None:
        fresh = self._path.with_suffix(".new")
        fresh.unlink(missing_ok=True)
        data = b"".join(map(_framed, records))
        file = fresh.open("ab", buffering=0)
        try:
            _append(file, data)
            os.fsync(file.fileno())
            fresh.replace(self._path)
        except OSError:
            file.close()
            raise
        # From here on the old file is gone, whatever fails.
        self._file.close()
        self._file, self._whole_bytes, self._has_durable_name = file, len(data), False
        self._make_name_last()

    def close(self) -> None:
        self._file.close()

    def _make_name_last(self) -> None:
        sync_directory(self._path.parent)
        self._has_durable_name = True

    def _cut_torn_end(self) -> None:
        """Drop a record that a crash cut short, so that the next append follows a whole one."""
        if not self._path.exists():
            self._path.touch(mode=0o600)
            sync_directory(self._path.parent)
            return
        whole_bytes = _records(self._path)[1]
        if whole_bytes < self._path.stat().st_size:
            with self._path.open("r+b") as file:
                file.truncate(whole_bytes)
                os.fsync(file.fileno())


class MemoryLog:
    """The same in memory; it outlives the agent that writes it, as a disk does."""

    def __init__(self) -> None:
        self._records: list[bytes] = []

    def read(self) -> list[bytes]:
        return list(self._records)

    def append(self, record: bytes) -> None:
        self._records.append(record)

    def rewrite(self, records: Sequence[bytes]) -> None:
        self._records = list(records)


def _append(file: FileIO, data: bytes) -> None:
    """Write all data. Raises OSError when only a part fits."""
    rest = memoryview(data)
    while rest:
        rest = rest[file.write(rest) :]


def read_records(path: Path) -> list[bytes]:
    """Return a file's records without changing it. Raises OSError, RecordUnreadable."""
    return _records(path)[0]


def _framed(record: bytes) -> bytes:
    framed: bytes = msgpack.packb((zlib.crc32(record), record))
    return framed


def _records(path: Path) -> tuple[list[bytes], int]:
    """Return the whole records of a file and how many bytes they take.

    A crash leaves a record that is cut short, or zeros that were never written, from the record's
    beginning or from a block's on. Raises RecordUnreadable for anything else.
    """
    records: list[bytes] = []
    whole_bytes = zeros_from = 0
    data = path.read_bytes()
    unpacker = msgpack.Unpacker(use_list=False)
    unpacker.feed(data)
    try:
        for framed in unpacker:
            record = _unframed(framed)
            if record is None:
                block = -(-whole_bytes // _BLOCK_BYTES) * _BLOCK_BYTES
                zeros_from = block if unpacker.tell() > block else whole_bytes
                break
            records.append(record)
            whole_bytes = zeros_from = unpacker.tell()
        else:
            if len(data) - whole_bytes <= TORN_BYTES_MAX:
                return records, whole_bytes
    except (ValueError, msgpack.UnpackException):
        pass
    if data[zeros_from:].strip(b"\0"):
        raise RecordUnreadable(f"{path} is damaged after {whole_bytes} of {len(data)} bytes")
    return records, whole_bytes


def _unframed(framed: object) -> bytes | None:
    """Return the record if its checksum fits, else None."""
    if not isinstance(framed, tuple) or len(framed) != 2:
        return None
    checksum, record = framed
    if not isinstance(record, bytes) or checksum != zlib.crc32(record):
        return None
    return record

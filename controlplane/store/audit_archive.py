"""Keeps audit records that have left a replica's SQLite file, in compressed files, for years.

    NOVACRON AUDIT 1 <newline> · SHA-256 of all bytes after it · compressed MessagePack of a Segment

Each file has the digest of the one before it. Files are only written whole and synced: the newest
is replaced by a longer one until it is full. All methods of ``AuditArchive`` block, so they run in
SQLite's thread; no record moves from there while one of them runs.
"""

from __future__ import annotations

import hashlib
import io
import logging
import zlib
from bisect import bisect_right
from collections.abc import Callable, Sequence
from datetime import datetime
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Protocol

from msgspec import Struct

from controlplane.commands.audit_chain import ChainFault, end_at
from shared.errors import RecordUnreadable, Unavailable
from shared.parts.audit import ChainEnd
from shared.records.history_entries import AuditRecord
from shared.runtime.codec import pack, unpack
from shared.runtime.durable_files import replace
from shared.runtime.executor import Offload

log = logging.getLogger(__name__)

MAGIC = b"NOVACRON AUDIT 1\n"
_DIGEST_BYTES = 32
_HEAD_BYTES = len(MAGIC) + _DIGEST_BYTES
# About 400 KB before compression and 130 KB after it: read in a few milliseconds.
RECORDS_MAX = 1000
# Several times a segment of the largest records: a damaged file must not fill the memory.
_UNPACKED_BYTES_MAX = 64 * 1024 * 1024
_SUFFIX = ".audit"
_SEQ_DIGITS = 20
_EXPIRED = "expired"
_MODE = 0o600


class Segment(Struct, frozen=True, kw_only=True):
    """The content of one file; ``before`` is the digest in the file before it."""

    before: bytes
    records: tuple[AuditRecord, ...]


class Expired(Struct, frozen=True, kw_only=True):
    """Metadata retained from the files that expired and were deleted.

    ``seq`` is the last of their records, ``end`` the end of the chain there, and ``digest`` that of
    the last file.
    """

    seq: int
    end: ChainEnd | None
    digest: bytes


class AuditPage(Struct, frozen=True):
    """Audit records in order, and faults of their copy; both end at ``last``."""

    records: tuple[AuditRecord, ...]
    faults: tuple[ChainFault, ...]
    last: int


class AuditArchive:
    """``folder`` is created with the first file."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._last_seq: int | None = None

    def last_seq(self) -> int:
        """Return the ``seq`` of the last record; 0 if there is none."""
        if self._last_seq is None:
            firsts = self.firsts()
            try:
                self._last_seq = self.read(firsts[-1]).records[-1].seq if firsts else 0
            except RecordUnreadable:
                # Its records are not in SQLite any more, so all that is there is newer.
                self._last_seq = firsts[-1]
        return self._last_seq

    def firsts(self, after: int = 0) -> list[int]:
        """Return the first ``seq`` of each file, in order: it is the file's name.

        Files that end before ``after`` are left out.
        """
        names = (path.name.removesuffix(_SUFFIX) for path in self._folder.glob(f"*{_SUFFIX}"))
        found = sorted(int(name) for name in names if name.isdigit())
        return found[max(0, bisect_right(found, after) - 1) :]

    def begins_before(self, seq: int) -> bool:
        firsts = self.firsts()
        return bool(firsts) and firsts[0] <= seq

    def read(self, first: int) -> Segment:
        """Return a file's content. Raises RecordUnreadable if it is damaged, OSError."""
        path = self._path(first)
        data = path.read_bytes()
        if not _is_whole(data):
            raise RecordUnreadable(f"{path} was damaged or changed: its digest does not match")
        return _segment(path, data)

    def page(self, after: int) -> AuditPage | None:
        """Return the records after a ``seq`` that one file has; None if no file has any.

        A changed file is a fault, and its records are returned as far as they can be read. Raises
        OSError.
        """
        firsts = self.firsts()
        for position in range(max(0, bisect_right(firsts, after) - 1), len(firsts)):
            first = firsts[position]
            faults: list[ChainFault] = []
            records: tuple[AuditRecord, ...] = ()
            path = self._path(first)
            data = path.read_bytes()
            if not _is_whole(data):
                faults.append(ChainFault(first, f"{path} was damaged or changed"))
            try:
                segment = _segment(path, data)
            except RecordUnreadable as error:
                faults.append(ChainFault(first, f"the records from here on are lost: {error}"))
            else:
                records = tuple(record for record in segment.records if record.seq > after)
                if segment.before != self._digest_before(firsts, position):
                    faults.append(
                        ChainFault(first, f"the file before {path} was changed or removed")
                    )
            if first <= after:
                faults = []  # They were on the page before.
            if records or faults:
                last = records[-1].seq if records else first
                return AuditPage(records, tuple(faults), last)
        return None

    def expired(self) -> Expired | None:
        """Return what is known of the deleted records; None if there are none. Raises OSError."""
        path = self._folder / _EXPIRED
        try:
            return unpack(path.read_bytes(), Expired)
        except FileNotFoundError:
            return None
        except RecordUnreadable as error:
            # A check of the records then reports that the deleted ones are missing.
            log.error("%s was damaged or changed: %s", path, error)
            return None

    def packed(self, first: int) -> bytes:
        """Return a file as a tar archive, the oldest with the note of those that have expired.

        The same content gives the same bytes. Raises RecordUnreadable if it is damaged, OSError.
        """
        import tarfile  # Most replicas never need it.

        self.read(first)
        paths, note = [self._path(first)], self._folder / _EXPIRED
        if first == self.firsts()[0] and note.exists():
            paths.append(note)
        packed = io.BytesIO()
        with tarfile.open(fileobj=packed, mode="w") as archive:
            for path in paths:
                data, member = path.read_bytes(), tarfile.TarInfo(f"audit/{path.name}")
                member.size, member.mode = len(data), _MODE
                archive.addfile(member, io.BytesIO(data))
        return packed.getvalue()

    def has_gap(self, first: int) -> bool:
        """Return whether a file lacks records between its others. Raises like ``packed``."""
        return any(after.previous > one.seq for one, after in pairwise(self.read(first).records))

    def add(self, records: Sequence[AuditRecord]) -> None:
        """Add records, oldest first, and return once they are on the disk.

        Those that are there already are left out. Raises OSError; then add all of them again.
        """
        last_seq = self.last_seq()
        new = [record for record in records if record.seq > last_seq]
        if not new:
            return
        self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        firsts = self.firsts()
        before = b""
        if firsts:
            before = self._digest(firsts[-1])
            try:
                newest = self.read(firsts[-1])
            except RecordUnreadable as error:
                log.error("%s; the file is kept, and a new one is started", error)
            else:
                if len(newest.records) < RECORDS_MAX:
                    before, new = newest.before, [*newest.records, *new]
        for start in range(0, len(new), RECORDS_MAX):
            part = tuple(new[start : start + RECORDS_MAX])
            before = self._write(Segment(before=before, records=part))
            self._last_seq = part[-1].seq

    def expire(self, before: datetime) -> int:
        """Delete the files whose records are all older than ``before``; the newest file stays.

        Returns their number. A damaged file stays as well, and all that follow it. Raises OSError.
        """
        firsts = self.firsts()
        for position, first in enumerate(firsts[:-1]):
            try:
                last = self.read(first).records[-1]
            except RecordUnreadable as error:
                log.error("%s; older audit records are not deleted", error)
                return position
            if last.at >= before:
                return position
            end = end_at(last) if last.number else None
            note = Expired(seq=last.seq, end=end, digest=self._digest(first))
            replace(self._folder / _EXPIRED, pack(note), _MODE)
            self._path(first).unlink()
        return max(0, len(firsts) - 1)

    def _digest_before(self, firsts: list[int], position: int) -> bytes:
        if position:
            return self._digest(firsts[position - 1])
        expired = self.expired()
        return b"" if expired is None else expired.digest

    def _digest(self, first: int) -> bytes:
        """Return the digest that a file states about itself."""
        with self._path(first).open("rb") as file:
            return file.read(_HEAD_BYTES)[len(MAGIC) :]

    def _write(self, segment: Segment) -> bytes:
        """Write a file and return its digest."""
        packed = zlib.compress(pack(segment))
        digest = hashlib.sha256(packed).digest()
        replace(self._path(segment.records[0].seq), MAGIC + digest + packed, _MODE)
        return digest

    def _path(self, first: int) -> Path:
        return self._folder / f"{first:0{_SEQ_DIGITS}d}{_SUFFIX}"


class Range(Protocol):
    """The part of the records that a reader wants; ``newest``: the last ``limit`` of them."""

    @property
    def since(self) -> int: ...

    @property
    def until(self) -> int | None: ...

    @property
    def limit(self) -> int: ...

    @property
    def newest(self) -> bool: ...


async def find(
    archive: AuditArchive, in_thread: Offload, part: Range, wanted: Callable[[AuditRecord], bool]
) -> list[AuditRecord]:
    """Return the wanted records of a part, oldest first.

    It reads file by file, so that others can use the thread in between. Raises Unavailable.
    """
    found: list[AuditRecord] = []
    firsts = await in_thread(partial(archive.firsts, part.since))
    for first in reversed(firsts) if part.newest else firsts:
        if len(found) >= part.limit:
            break
        if part.until is not None and first > part.until:
            continue
        try:
            segment = await in_thread(partial(archive.read, first))
        except RecordUnreadable as error:
            raise Unavailable(
                f"{error}: ask another replica, or list only newer records (--since)"
            ) from error
        here = [record for record in segment.records if wanted(record)]
        found = [*here, *found] if part.newest else [*found, *here]
    return found[-part.limit :] if part.newest else found[: part.limit]


def _is_whole(data: bytes) -> bool:
    return hashlib.sha256(data[_HEAD_BYTES:]).digest() == data[len(MAGIC) : _HEAD_BYTES]


def _segment(path: Path, data: bytes) -> Segment:
    if not data.startswith(MAGIC):
        raise RecordUnreadable(f"{path} is not an archive of audit records of this release")
    try:
        packed = zlib.decompressobj().decompress(data[_HEAD_BYTES:], _UNPACKED_BYTES_MAX)
    except zlib.error as error:
        raise RecordUnreadable(f"{path} cannot be read: {error}") from error
    segment = unpack(packed, Segment)
    if not segment.records:
        raise RecordUnreadable(f"{path} contains no records")
    return segment

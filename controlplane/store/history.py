"""Stores a replica's copy of history in SQLite: events, audit records and finished operations.

Every entry is first committed to etcd under a gapless sequence number, ``seq``, and then copied
here. Losing the file therefore loses only entries that etcd and all other replicas have deleted.
Old audit records move to an archive (``audit_archive.py``) before they are deleted here.

SQLite runs through ``offload`` (one thread in production), never on the event loop. All its errors
become ``Unavailable``, and the replica keeps serving without its copy. ``history_schema.py``
defines the table, and ``history_search.py`` runs the filtered queries.
"""

from __future__ import annotations

import sqlite3
import weakref
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from datetime import datetime
from functools import partial
from itertools import takewhile
from operator import attrgetter
from pathlib import Path
from typing import TypeVar

import msgspec

from controlplane.commands.audit_chain import ChainFault
from controlplane.store.audit_archive import AuditArchive, AuditPage, Expired, find
from controlplane.store.history_filter import (
    EntryFilter,
    EntryType,
    OperationFilter,
    matches,
)
from controlplane.store.history_names import HistoryNames
from controlplane.store.history_query import PAGE_MAX
from controlplane.store.history_schema import create_schema, decode_entry, encode_row
from controlplane.store.history_search import HistorySearch
from shared.errors import Overloaded, RecordUnreadable, Unavailable
from shared.model import Operation
from shared.records.history_entries import AuditRecord, FinishedOperation, HistoryEntry
from shared.runtime.codec import unpack_joined
from shared.runtime.executor import Offload
from shared.text.units import MIB

T = TypeVar("T")

# Rows deleted in one transaction. It takes about 10 ms, which blocks the thread.
FORGET_MAX = 1000
# A segment must fit into one message to a peer, and ledger entries can be large.
SEGMENT_BYTES_MAX = 3 * MIB
# The batch size for adding older entries to the index of names.
NAMED_AT_ONCE = 2000
# Only an operator's SQLite tool ever locks this file, and waiting blocks the thread.
BUSY_TIMEOUT_S = 1.0

# SQLite's primary result codes for transient errors, which do not prevent a replica from starting.
# A full disk shows as an I/O error when the file is opened.
_TRANSIENT = {sqlite3.SQLITE_BUSY, sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR}
_REMEDIES = {
    sqlite3.SQLITE_BUSY: "another process is using it: stop that process",
    sqlite3.SQLITE_FULL: "free some space on its disk",
    sqlite3.SQLITE_IOERR: "check whether its disk is full or broken",
    sqlite3.SQLITE_CANTOPEN: "give this replica's user permission to read and write it",
    sqlite3.SQLITE_READONLY: "give this replica's user permission to read and write it",
}
_REMEDY_ELSE = (
    "stop this replica, move the file away, and start the replica: the file is a copy, and the "
    "replica rebuilds it from what etcd still has"
)
_PRIMARY_CODE_MASK = 0xFF


class Reach(msgspec.Struct, frozen=True):
    """The ``seq`` range that a copy holds completely; ``last`` is 0 for an empty copy."""

    first: int
    last: int


class History:
    """The copy of history. Every method raises Unavailable while SQLite fails."""

    _are_names_indexed = False

    def __init__(
        self, path: Path | None, offload: Offload, archive: AuditArchive | None = None
    ) -> None:
        """Open the file, or an in-memory database if ``path`` is None.

        ``archive`` receives the audit records that are deleted here; without an archive they are
        lost. Raises Unavailable if the file is permanently unusable. If it is locked or its disk is
        full, each later call tries again.
        """
        self._offload = offload
        self._path = path
        self._archive = archive
        self._is_checked = False
        self._dense_from: int | None = None
        self._is_prepared = False
        try:
            self._database = sqlite3.connect(
                path or ":memory:", timeout=BUSY_TIMEOUT_S, check_same_thread=False
            )
        except sqlite3.Error as error:
            raise self._unavailable(error) from error
        weakref.finalize(self, self._database.close)  # A simulated replica may die unclosed.
        try:
            self._prepare()
        except sqlite3.Error as error:
            if _primary_code(error) not in _TRANSIENT:
                self._database.close()
                raise self._unavailable(error) from error

    async def copied_seq(self) -> int:
        """Return the last ``seq`` of this copy."""
        return await self._in_thread(self._copied_seq)

    async def reach(self) -> Reach:
        """Return the newest part of history that this copy holds without a gap."""
        return await self._in_thread(self._reach)

    async def append(self, entries: Sequence[HistoryEntry]) -> None:
        """Add entries, oldest first; existing ones stay as they are."""
        rows = [encode_row(entry) for entry in entries]
        await self._in_thread(lambda: self._append(rows))

    async def forget(self, before: datetime, below: int) -> int:
        """Delete the oldest entries, up to the first that is not older than ``before``.

        Returns the number deleted: at most ``FORGET_MAX``, all with a ``seq`` under ``below``. The
        newest entry always stays, because it shows how far history was copied. Audit records are
        archived first. The file does not shrink; new entries reuse the space.
        """
        return await self._in_thread(lambda: self._forget(before, below))

    async def expire_archive(self, before: datetime) -> None:
        """Delete archived audit records that are older than ``before``, file by file."""
        if self._archive is not None:
            await self._in_thread(partial(self._archive.expire, before))

    async def archive_files(self) -> list[int]:
        """Return the first ``seq`` of each file of archived audit records, in order."""
        return [] if self._archive is None else await self._in_thread(self._archive.firsts)

    async def packed_archive_file(self, first: int) -> bytes:
        """Return one of ``archive_files`` as a tar archive. Raises RecordUnreadable."""
        assert self._archive is not None, "it has files"
        return await self._in_thread(partial(self._archive.packed, first))

    async def archive_file_has_gap(self, first: int) -> bool:
        assert self._archive is not None, "it has files"
        return await self._in_thread(partial(self._archive.has_gap, first))

    async def segment(self, after: int, until: int, limit: int) -> tuple[HistoryEntry, ...]:
        """Return the oldest entries in (``after``, ``until``], up to the first gap among them."""
        return await self._in_thread(lambda: self._segment(after, until, limit))

    async def entries(self, wanted: EntryFilter) -> list[HistoryEntry]:
        """Return matching events or audit records, oldest first.

        Audit records come from the archive as well.
        """
        if wanted.names:
            await self._index_names()
        found = await self._in_thread(lambda: self._search.entries(wanted))
        if self._archive is None or wanted.type is not EntryType.AUDIT:
            return found
        # SQLite was read first, so a record that was archived in between is found twice, not
        # missed.
        archived = await find(
            self._archive, self._in_thread, wanted, partial(matches, wanted=wanted)
        )
        seqs = {entry.seq for entry in archived}
        both = [*archived, *(entry for entry in found if entry.seq not in seqs)]
        return both[-wanted.limit :] if wanted.newest else both[: wanted.limit]

    async def has_archived(self, seq: int) -> bool:
        """Return whether the archive has the audit records from ``seq`` on."""
        archive = self._archive
        return archive is not None and await self._in_thread(lambda: archive.begins_before(seq))

    async def audit_page(self, after: int) -> AuditPage | None:
        """Return the next audit records of all owners after a ``seq``; None if there are none.

        The page comes from the archive, or else from SQLite, and lists any corruption found.
        """
        return await self._in_thread(lambda: self._audit_page(after))

    @contextmanager
    def one_check(self) -> Iterator[None]:
        """Let one check of all audit records run at a time. Raises Overloaded for a second one."""
        if self._is_checked:
            raise Overloaded("this replica is already verifying its audit records: try again later")
        self._is_checked = True
        try:
            yield
        finally:
            self._is_checked = False

    async def expired_audit(self) -> Expired | None:
        """Return where the archive begins; None if nothing was deleted from it."""
        return None if self._archive is None else await self._in_thread(self._archive.expired)

    async def operation(self, operation_id: str) -> Operation | None:
        entry = await self._in_thread(lambda: self._search.by_id(operation_id))
        return entry.operation if isinstance(entry, FinishedOperation) else None

    async def operations(self, wanted: OperationFilter) -> list[Operation]:
        """Return matching operations, newest first."""
        if wanted.name is not None:
            await self._index_names()
        entries = await self._in_thread(lambda: self._search.operations(wanted))
        return [entry.operation for entry in entries if isinstance(entry, FinishedOperation)]

    async def bodies(self, after: int, until: int) -> list[tuple[int, bytes]]:
        """Return the packed entries with a ``seq`` in (``after``, ``until``], oldest first.

        At most ``PAGE_MAX`` of them.
        """
        query = "SELECT seq, body FROM history WHERE seq > ? AND seq <= ? ORDER BY seq LIMIT ?"
        return await self._in_thread(
            lambda: self._database.execute(query, (after, until, PAGE_MAX)).fetchall()
        )

    @property
    def _names(self) -> HistoryNames:
        return HistoryNames(self._database, decode_entry)

    @property
    def _search(self) -> HistorySearch:
        return HistorySearch(self._database, self._names)

    async def _index_names(self) -> None:
        """Add missing entries to the index of names, in batches so that other queries can run."""
        while not self._are_names_indexed:
            self._are_names_indexed = await self._in_thread(
                partial(self._names.index_next, NAMED_AT_ONCE)
            )

    async def close(self) -> None:
        await self._offload(self._database.close)

    async def _in_thread(self, work: Callable[[], T]) -> T:
        """Run ``work`` in the thread, and translate SQLite's errors."""

        def prepared() -> T:
            if not self._is_prepared:
                self._prepare()
            return work()

        try:
            return await self._offload(prepared)
        except sqlite3.Error as error:
            raise self._unavailable(error) from error
        except OSError as error:
            raise Unavailable(
                f"the archive of audit records cannot be used: {error}; it needs free space on its "
                "disk, and this replica's user must own it"
            ) from error

    def _prepare(self) -> None:
        self._database.execute("PRAGMA journal_mode = WAL")
        # The leader trims copied entries from etcd, so a copy must survive a power failure: NORMAL
        # would leave the last commits to the kernel. FULL costs one fsync a batch.
        self._database.execute("PRAGMA synchronous = FULL")
        create_schema(self._database)
        self._names.prepare()
        self._is_prepared = True

    def _unavailable(self, error: sqlite3.Error) -> Unavailable:
        remedy = _REMEDIES.get(_primary_code(error), _REMEDY_ELSE)
        return Unavailable(
            f"the history database {self._path or 'in memory'} cannot be used: {error}; {remedy}"
        )

    def _copied_seq(self) -> int:
        (seq,) = self._database.execute("SELECT coalesce(max(seq), 0) FROM history").fetchone()
        return int(seq)

    def _reach(self) -> Reach:
        if self._dense_from is None:
            # Reads every row, once in a process: a second with a million rows.
            found = self._database.execute(
                "SELECT seq FROM history AS here WHERE NOT EXISTS"
                " (SELECT 1 FROM history WHERE seq = here.seq - 1) ORDER BY seq DESC LIMIT 1"
            ).fetchone()
            self._dense_from = 1 if found is None else int(found[0])
        return Reach(self._dense_from, self._copied_seq())

    def _append(self, rows: list[tuple[object, ...]]) -> None:
        if rows and int(str(rows[0][0])) > self._copied_seq() + 1:
            self._dense_from = None
        with self._database:
            self._database.executemany(
                "INSERT OR IGNORE INTO history VALUES (?, ?, ?, ?, ?, ?, ?)", rows
            )
        self._are_names_indexed = self._names.index_next(len(rows) + 1)

    def _segment(self, after: int, until: int, limit: int) -> tuple[HistoryEntry, ...]:
        if whole := self._whole_range(after, min(until, after + limit)):
            return whole
        rows = self._database.execute(
            "SELECT seq, body FROM history WHERE seq > ? AND seq <= ? ORDER BY seq LIMIT ?",
            (after, until, limit),
        )
        bodies, size_bytes, last = list[bytes](), 0, 0
        with closing(rows):
            for seq, body in rows:
                size_bytes += len(body)
                if bodies and (seq != last + 1 or size_bytes > SEGMENT_BYTES_MAX):
                    break
                bodies.append(body)
                last = seq
        return tuple(map(decode_entry, bodies))

    def _whole_range(self, after: int, last: int) -> tuple[HistoryEntry, ...]:
        """Return all entries in (``after``, ``last``]; none if they have a gap or are too large.

        This fast path has SQLite concatenate the rows: fetching a row costs as much as decoding it.
        """
        rows, bounds = "FROM history WHERE seq > ? AND seq <= ?", (after, last)
        sizes = self._database.execute(f"SELECT count(*), sum(length(body)) {rows}", bounds)
        ((count, size_bytes),) = sizes.fetchall()
        if not count or count != last - after or size_bytes > SEGMENT_BYTES_MAX:
            return ()
        join = f"SELECT CAST(group_concat(body, '') AS BLOB) {rows}"
        ((joined,),) = self._database.execute(join, bounds).fetchall()
        if len(joined) != size_bytes:
            return ()
        entries: tuple[HistoryEntry, ...]
        entries = unpack_joined(joined, count, HistoryEntry)  # type: ignore[arg-type]
        # SQLite does not guarantee the order of ``group_concat``.
        return tuple(sorted(entries, key=attrgetter("seq")))

    def _forget(self, before: datetime, below: int) -> int:
        oldest = self._database.execute(
            "SELECT seq, body FROM history WHERE seq < min(?, (SELECT max(seq) FROM history))"
            " ORDER BY seq LIMIT ?",
            (below, FORGET_MAX),
        ).fetchall()
        old = list(takewhile(lambda entry: time_of(entry) < before, map(_entry_in, oldest)))
        if not old:
            return 0
        if self._archive is not None:
            self._archive.add([entry for entry in old if isinstance(entry, AuditRecord)])
        with self._database:
            self._database.execute("DELETE FROM history WHERE seq <= ?", (old[-1].seq,))
            self._names.forget(old)
        if self._dense_from is not None:
            (first,) = self._database.execute("SELECT min(seq) FROM history").fetchone()
            self._dense_from = max(self._dense_from, int(first))
        return len(old)

    def _audit_page(self, after: int) -> AuditPage | None:
        page = None if self._archive is None else self._archive.page(after)
        if page is not None:
            return page
        rows = self._database.execute(
            "SELECT seq, type, id, kind, object, tenant, body FROM history"
            " WHERE type = 'audit' AND seq > ? ORDER BY seq LIMIT ?",
            (after, PAGE_MAX),
        ).fetchall()
        records, faults = [], []
        for row in rows:
            try:
                entry = decode_entry(row[-1])
            except RecordUnreadable as error:
                faults.append(ChainFault(row[0], f"its copy in SQLite was damaged: {error}"))
                continue
            if encode_row(entry)[:-1] != row[:-1]:
                faults.append(ChainFault(row[0], "its columns in SQLite were changed"))
            if isinstance(entry, AuditRecord):
                records.append(entry)
        return AuditPage(tuple(records), tuple(faults), rows[-1][0]) if rows else None


def _primary_code(error: sqlite3.Error) -> int:
    """Return SQLite's result code without its details; 0 for an error of Python's own."""
    return getattr(error, "sqlite_errorcode", 0) & _PRIMARY_CODE_MASK


def time_of(entry: HistoryEntry) -> datetime:
    """Return the time of an entry; for an operation, of its end."""
    return entry.operation.updated_at if isinstance(entry, FinishedOperation) else entry.at


def _entry_in(row: tuple[int, bytes]) -> HistoryEntry:
    return decode_entry(row[1])

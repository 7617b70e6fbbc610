"""Keeps a replica's own copy of history in SQLite: events, audit records, finished operations.

Every entry is committed to etcd first, under a dense ``seq``, and then copied here, so losing the
file loses only entries that etcd and all other replicas have deleted. SQLite runs through the given
``offload`` (one thread in production), never on the event loop. All its errors become
``Unavailable``: a replica goes on without its copy. Old audit records move on to an archive.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from datetime import datetime
from functools import partial
from itertools import islice, takewhile
from operator import attrgetter
from pathlib import Path
from typing import TypeVar

import msgspec

from controlplane.commands.audit_chain import ChainFault
from controlplane.store.audit_archive import AuditArchive, AuditPage, Expired, find
from controlplane.store.history_filter import (
    CELL,
    KINDS_OF_CELL,
    EntryFilter,
    EntryType,
    OperationFilter,
    Owners,
    is_wanted,
    matches,
)
from controlplane.store.history_names import HistoryNames
from controlplane.store.history_query import PAGE_MAX, RowQuery
from shared.derived.event_kinds import ALL_BELOW
from shared.errors import Overloaded, RecordUnreadable, Unavailable
from shared.model import DEFAULT_TENANT, Operation
from shared.records.history_entries import AuditRecord, Event, FinishedOperation, HistoryEntry
from shared.records.ledger import LedgerEntry
from shared.runtime.codec import pack, unpack, unpack_joined
from shared.runtime.executor import Offload
from shared.text.units import MIB

T = TypeVar("T")

# Rows deleted in one transaction. It takes about 10 ms, which blocks the thread.
FORGET_MAX = 1000
# A segment must fit into one message to a peer, and notes of the ledger can be large.
SEGMENT_BYTES_MAX = 3 * MIB
# Entries whose names are listed at once, if that was not done when they came.
NAMED_AT_ONCE = 2000
# Only a person with an SQLite tool locks this file, and waiting blocks the thread.
BUSY_TIMEOUT_S = 1.0

# Each index serves one of the queries below in order, so that none sorts rows or reads rows that it
# does not return; ``test_history`` checks SQLite's query plans.
_TABLE = """
CREATE TABLE IF NOT EXISTS history (
    seq INTEGER PRIMARY KEY,
    type TEXT NOT NULL,
    id TEXT NOT NULL,
    kind TEXT NOT NULL,
    object TEXT NOT NULL,
    tenant TEXT NOT NULL,
    body BLOB NOT NULL
);
"""
# SQLite computes this column, so release 0.4, which does not know it, can use the file too.
_OWNER = f"""
ALTER TABLE history ADD COLUMN owner TEXT AS (
    CASE WHEN tenant = '{DEFAULT_TENANT}'
        AND ({" OR ".join(f"kind GLOB '{start}*'" for start in KINDS_OF_CELL)})
    THEN '{CELL}' ELSE tenant END
);
"""
_INDEXES = """
CREATE INDEX IF NOT EXISTS history_by_object ON history (object, seq);
CREATE INDEX IF NOT EXISTS history_by_id ON history (id);
CREATE INDEX IF NOT EXISTS event_by_kind ON history (kind, seq) WHERE type = 'event';
CREATE INDEX IF NOT EXISTS audit_by_kind ON history (kind, seq) WHERE type = 'audit';
CREATE INDEX IF NOT EXISTS audit_by_seq ON history (seq) WHERE type = 'audit';
CREATE INDEX IF NOT EXISTS operation_by_kind ON history (kind, id) WHERE type = 'operation';
CREATE INDEX IF NOT EXISTS operation_by_target ON history (object, id) WHERE type = 'operation';
CREATE INDEX IF NOT EXISTS event_by_owner ON history (owner, seq) WHERE type = 'event';
CREATE INDEX IF NOT EXISTS audit_by_owner ON history (owner, seq) WHERE type = 'audit';
CREATE INDEX IF NOT EXISTS operation_by_owner ON history (owner, id) WHERE type = 'operation';
CREATE INDEX IF NOT EXISTS event_by_owner_kind ON history (owner, kind, seq) WHERE type = 'event';
CREATE INDEX IF NOT EXISTS audit_by_owner_kind ON history (owner, kind, seq) WHERE type = 'audit';
CREATE INDEX IF NOT EXISTS operation_by_owner_kind ON history (owner, kind, id)
    WHERE type = 'operation';
"""

# SQLite's primary result codes for errors that end by themselves, or once the disk has space again
# (a full disk is an I/O error when the file is opened). A replica starts and serves in spite of
# them.
_PASSING = {sqlite3.SQLITE_BUSY, sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR}
_REMEDIES = {
    sqlite3.SQLITE_BUSY: "another process is using it: stop that process",
    sqlite3.SQLITE_FULL: "free some space on its disk",
    sqlite3.SQLITE_IOERR: "check whether its disk is full or broken",
    sqlite3.SQLITE_CANTOPEN: "give this replica's user permission to read and write it",
    sqlite3.SQLITE_READONLY: "give this replica's user permission to read and write it",
}
_REMEDY_ELSE = (
    "stop this replica, move the file away, and start it: the file is a copy, and the replica "
    "copies again what etcd still has"
)
_PRIMARY_CODE_MASK = 0xFF


class Reach(msgspec.Struct, frozen=True):
    """The ``seq`` range that a copy holds completely; ``last`` is 0 for an empty copy."""

    first: int
    last: int


class History:
    """The copy of history. Every method raises Unavailable while SQLite fails."""

    _are_names_listed = False

    def __init__(
        self, path: Path | None, offload: Offload, archive: AuditArchive | None = None
    ) -> None:
        """Open the file, or a copy in memory when ``path`` is None.

        ``archive`` gets the audit records that are deleted here; without one they are lost.
        Raises Unavailable for a file that can never be used. A locked file, or one without space on
        its disk, is tried again with each call.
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
        try:
            self._prepare()
        except sqlite3.Error as error:
            if _primary_code(error) not in _PASSING:
                self._database.close()
                raise self._unavailable(error) from error

    async def copied_seq(self) -> int:
        """Return the last ``seq`` of this copy."""
        return await self._in_file(self._copied_seq)

    async def reach(self) -> Reach:
        """Return the newest part of history that this copy holds without a gap."""
        return await self._in_file(self._reach)

    async def append(self, entries: Sequence[HistoryEntry]) -> None:
        """Add entries, oldest first; existing ones stay as they are."""
        rows = [_row(entry) for entry in entries]
        await self._in_file(lambda: self._append(rows))

    async def forget(self, before: datetime, below: int) -> int:
        """Delete the oldest entries, up to the first that is not older than ``before``.

        Returns their number. At most ``FORGET_MAX`` go at a time, each with a ``seq`` under
        ``below``. The newest entry always stays: it marks how far the copy is complete. The file
        does not shrink; new entries reuse the space. Audit records are in the archive before they
        are deleted here.
        """
        return await self._in_file(lambda: self._forget(before, below))

    async def expire_archive(self, before: datetime) -> None:
        """Delete archived audit records that are older than ``before``, file by file."""
        if self._archive is not None:
            await self._in_file(partial(self._archive.expire, before))

    async def segment(self, after: int, until: int, limit: int) -> tuple[HistoryEntry, ...]:
        """Return the oldest entries in (``after``, ``until``], up to the first gap among them."""
        return await self._in_file(lambda: self._segment(after, until, limit))

    async def entries(self, wanted: EntryFilter) -> list[HistoryEntry]:
        """Return matching events or audit records, oldest first.

        Audit records come from the archive as well.
        """
        if wanted.names:
            await self._list_names()
        found = await self._in_file(lambda: self._entries(wanted))
        if self._archive is None or wanted.type is not EntryType.AUDIT:
            return found
        # SQLite was read first: what has moved to the archive since is found twice, not missed.
        archived = await find(self._archive, self._in_file, wanted, partial(matches, wanted=wanted))
        seqs = {entry.seq for entry in archived}
        both = [*archived, *(entry for entry in found if entry.seq not in seqs)]
        return both[-wanted.limit :] if wanted.newest else both[: wanted.limit]

    async def has_archived(self, seq: int) -> bool:
        """Return whether the archive has the audit records from ``seq`` on."""
        archive = self._archive
        return archive is not None and await self._in_file(lambda: archive.begins_before(seq))

    async def audit_page(self, after: int) -> AuditPage | None:
        """Return the next audit records of all owners after a ``seq``; None if there are none.

        They come from the archive, or else from SQLite, with what is wrong with the copy.
        """
        return await self._in_file(lambda: self._audit_page(after))

    @contextmanager
    def one_check(self) -> Iterator[None]:
        """Let one check of all audit records run at a time. Raises Overloaded for a second one."""
        if self._is_checked:
            raise Overloaded("this replica is checking its audit records already: try again later")
        self._is_checked = True
        try:
            yield
        finally:
            self._is_checked = False

    async def expired_audit(self) -> Expired | None:
        """Return where the archive begins; None if nothing was deleted from it."""
        return None if self._archive is None else await self._in_file(self._archive.expired)

    async def operation(self, operation_id: str) -> Operation | None:
        entry = await self._in_file(lambda: self._by_id(operation_id))
        return entry.operation if isinstance(entry, FinishedOperation) else None

    async def operations(self, wanted: OperationFilter) -> list[Operation]:
        """Return matching operations, newest first."""
        if wanted.name is not None:
            await self._list_names()
        entries = await self._in_file(lambda: self._operations(wanted))
        return [entry.operation for entry in entries if isinstance(entry, FinishedOperation)]

    async def bodies(self, after: int, until: int) -> list[tuple[int, bytes]]:
        """Return the packed entries with a ``seq`` in (``after``, ``until``], oldest first.

        At most ``PAGE_MAX`` of them.
        """
        query = "SELECT seq, body FROM history WHERE seq > ? AND seq <= ? ORDER BY seq LIMIT ?"
        return await self._in_file(
            lambda: self._database.execute(query, (after, until, PAGE_MAX)).fetchall()
        )

    @property
    def _names(self) -> HistoryNames:
        return HistoryNames(self._database, _entry)

    async def _list_names(self) -> None:
        """List the names of entries that have come without, bit by bit for the sake of others."""
        while not self._are_names_listed:
            self._are_names_listed = await self._in_file(
                partial(self._names.read_on, NAMED_AT_ONCE)
            )

    async def close(self) -> None:
        await self._offload(self._database.close)

    async def _in_file(self, work: Callable[[], T]) -> T:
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
        self._database.executescript(_TABLE)
        columns = self._database.execute("PRAGMA table_xinfo(history)").fetchall()
        if "owner" not in {column[1] for column in columns}:
            self._database.executescript(_OWNER)
        self._database.executescript(_INDEXES)
        self._names.prepare()
        self._is_prepared = True

    def _unavailable(self, error: sqlite3.Error) -> Unavailable:
        remedy = _REMEDIES.get(_primary_code(error), _REMEDY_ELSE)
        return Unavailable(
            f"the copy of history {self._path or 'in memory'} cannot be used: {error}; {remedy}"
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
        self._are_names_listed = self._names.read_on(len(rows) + 1)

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
        return tuple(map(_entry, bodies))

    def _whole_range(self, after: int, last: int) -> tuple[HistoryEntry, ...]:
        """Return all entries in (``after``, ``last``]; none if they have a gap or are too large.

        SQLite joins the rows: fetching each by itself would take as long as decoding it.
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
        # SQLite scans them in order, but does not promise that.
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
                entry = _entry(row[-1])
            except RecordUnreadable as error:
                faults.append(ChainFault(row[0], f"its copy in SQLite was damaged: {error}"))
                continue
            if _row(entry)[:-1] != row[:-1]:
                faults.append(ChainFault(row[0], "its columns in SQLite were changed"))
            if isinstance(entry, AuditRecord):
                records.append(entry)
        return AuditPage(tuple(records), tuple(faults), rows[-1][0]) if rows else None

    def _entries(self, wanted: EntryFilter) -> list[HistoryEntry]:
        if not wanted.names:
            return self._entries_of(wanted)
        found = {each.seq: each for each in self._entries_of(wanted)} if wanted.objects else {}
        for name in wanted.names:
            named = self._names.entries(name, wanted.since, wanted.until, newest=wanted.newest)
            suitable = (
                each
                for each in named
                if isinstance(each, Event | AuditRecord) and matches(each, wanted)
            )
            found.update((each.seq, each) for each in islice(suitable, wanted.limit))
        merged = [found[seq] for seq in sorted(found)]
        return merged[-wanted.limit :] if wanted.newest else merged[: wanted.limit]

    def _entries_of(self, wanted: EntryFilter) -> list[HistoryEntry]:
        newest = wanted.newest
        query = RowQuery(wanted.type, "seq", wanted.limit, descending=newest)
        query.where("seq > ?", wanted.since)
        if wanted.until is not None:
            query.where("seq <= ?", wanted.until)
        self._narrow(query, wanted.type, wanted.owners, wanted.kinds, wanted.objects)
        found = self._run(query)
        return found[::-1] if newest else found

    def _operations(self, wanted: OperationFilter) -> list[HistoryEntry]:
        query = RowQuery(EntryType.OPERATION, "id", wanted.limit, descending=True)
        # Both bounds of the id restrict the index scan to operations.
        query.where("id >= ?", "op-")
        query.where("id < ?", "op." if wanted.before is None else wanted.before)
        if wanted.until is not None:
            query.where("seq <= ?", wanted.until)
        targets = () if wanted.target is None else (wanted.target,)
        self._narrow(query, EntryType.OPERATION, wanted.owners, wanted.kinds, targets)
        if wanted.name is None:
            return self._run(query)
        found = dict[str, HistoryEntry]()
        for entry in (
            *(self._run(query) if targets else ()),
            *self._names.entries(wanted.name, 0, wanted.until, newest=True),
        ):
            if isinstance(entry, FinishedOperation) and is_wanted(entry.operation, wanted):
                found[entry.operation.id] = entry
        return [found[each] for each in sorted(found, reverse=True)[: wanted.limit]]

    def _narrow(
        self,
        query: RowQuery,
        entry_type: EntryType,
        owners: Owners,
        terms: Sequence[str],
        objects: Sequence[str],
    ) -> None:
        """Restrict a query to owners, kinds and objects, by the index that fits them best."""
        named = owners.named()
        if named is None and not owners.cell:
            query.where("owner != ?", CELL)
        if objects:
            query.any_of(("object",), [(each,) for each in objects])
            query.where_in("owner", named)
            query.where_in("kind", self._kinds(entry_type, terms) if terms else None)
        elif named is None:
            if terms:
                query.any_of(("kind",), [(kind,) for kind in self._kinds(entry_type, terms)])
        elif terms:
            pairs = [(o, kind) for o in named for kind in self._kinds(entry_type, terms, o)]
            query.any_of(("owner", "kind"), pairs)
        else:
            query.any_of(("owner",), [(owner,) for owner in named])

    def _kinds(
        self, entry_type: EntryType, terms: Sequence[str], owner: str | None = None
    ) -> tuple[str, ...]:
        """Return the kinds that match the terms; for a prefix those that exist, of one owner."""
        found: dict[str, None] = {}
        for term in terms:
            if term.endswith(ALL_BELOW):
                found.update(dict.fromkeys(self._kinds_below(entry_type, term, owner)))
            else:
                found[term] = None
        return tuple(found)

    def _kinds_below(self, entry_type: EntryType, term: str, owner: str | None) -> list[str]:
        """Step from one kind to the next through the index: there are few kinds and many rows."""
        prefix = term.removesuffix("*")
        # The character after the dot is the upper bound of all strings with the prefix.
        last, end = prefix, prefix[:-1] + chr(ord(prefix[-1]) + 1)
        found: list[str] = []
        query = (
            f"SELECT min(kind) FROM history WHERE type = '{entry_type}' AND kind > ? AND kind < ?"
        )
        of_owner: tuple[str, ...] = ()
        if owner is not None:
            query, of_owner = f"{query} AND owner = ?", (owner,)
        while True:
            (kind,) = self._database.execute(query, (last, end, *of_owner)).fetchone()
            if kind is None:
                return found
            found.append(kind)
            last = kind

    def _by_id(self, entry_id: str) -> HistoryEntry | None:
        found = self._database.execute(
            "SELECT body FROM history WHERE id = ? LIMIT 1", (entry_id,)
        ).fetchone()
        return None if found is None else _entry(found[0])

    def _run(self, query: RowQuery) -> list[HistoryEntry]:
        text, values = query.finished()
        return [] if not text else [_entry(b) for _, b in self._database.execute(text, values)]


def _primary_code(error: sqlite3.Error) -> int:
    """Return SQLite's result code without its details; 0 for an error of Python's own."""
    return getattr(error, "sqlite_errorcode", 0) & _PRIMARY_CODE_MASK


def time_of(entry: HistoryEntry) -> datetime:
    """Return the time of an entry; for an operation, of its end."""
    return entry.operation.updated_at if isinstance(entry, FinishedOperation) else entry.at


def _entry(body: bytes) -> HistoryEntry:
    return unpack(body, HistoryEntry)  # type: ignore[arg-type]


def _entry_in(row: tuple[int, bytes]) -> HistoryEntry:
    return _entry(row[1])


def _row(entry: HistoryEntry) -> tuple[object, ...]:
    body = pack(entry)
    if isinstance(entry, LedgerEntry):
        return (entry.seq, "ledger", entry.id, "", "", "", body)
    if isinstance(entry, FinishedOperation):
        operation = entry.operation
        return (
            entry.seq,
            "operation",
            operation.id,
            operation.kind,
            operation.target,
            operation.tenant,
            body,
        )
    kind = entry.action if isinstance(entry, AuditRecord) else entry.kind
    table = "audit" if isinstance(entry, AuditRecord) else "event"
    return (entry.seq, table, entry.id, kind, entry.object, entry.tenant, body)

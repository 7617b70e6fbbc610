"""Searches a replica's copy of history, choosing the index that fits each filter."""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from itertools import islice

from controlplane.store.history_filter import (
    CELL,
    EntryFilter,
    EntryType,
    OperationFilter,
    Owners,
    is_wanted,
    matches,
)
from controlplane.store.history_names import HistoryNames
from controlplane.store.history_query import RowQuery
from controlplane.store.history_schema import decode_entry
from shared.derived.event_kinds import ALL_BELOW
from shared.records.history_entries import AuditRecord, Event, FinishedOperation, HistoryEntry


class HistorySearch:
    """Runs the filtered queries of ``History``. All methods block, and raise SQLite's errors."""

    def __init__(self, database: sqlite3.Connection, names: HistoryNames) -> None:
        self._database = database
        self._names = names

    def entries(self, wanted: EntryFilter) -> list[HistoryEntry]:
        if not wanted.names:
            return self._entries_of(wanted)
        found = {entry.seq: entry for entry in self._entries_of(wanted)} if wanted.objects else {}
        for name in wanted.names:
            named = self._names.entries(name, wanted.since, wanted.until, newest=wanted.newest)
            suitable = (
                entry
                for entry in named
                if isinstance(entry, Event | AuditRecord) and matches(entry, wanted)
            )
            found.update((entry.seq, entry) for entry in islice(suitable, wanted.limit))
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

    def operations(self, wanted: OperationFilter) -> list[HistoryEntry]:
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
        return [found[key] for key in sorted(found, reverse=True)[: wanted.limit]]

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
            query.any_of(("object",), [(object_id,) for object_id in objects])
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
        """Expand terms into kinds; a wildcard into stored kinds, of ``owner`` if given."""
        found: dict[str, None] = {}
        for term in terms:
            if term.endswith(ALL_BELOW):
                found.update(dict.fromkeys(self._kinds_below(entry_type, term, owner)))
            else:
                found[term] = None
        return tuple(found)

    def _kinds_below(self, entry_type: EntryType, term: str, owner: str | None) -> list[str]:
        """Return the kinds that match a wildcard, by a skip scan: there are few kinds."""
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

    def by_id(self, entry_id: str) -> HistoryEntry | None:
        found = self._database.execute(
            "SELECT body FROM history WHERE id = ? LIMIT 1", (entry_id,)
        ).fetchone()
        return None if found is None else decode_entry(found[0])

    def _run(self, query: RowQuery) -> list[HistoryEntry]:
        text, values = query.finished()
        return (
            [] if not text else [decode_entry(b) for _, b in self._database.execute(text, values)]
        )

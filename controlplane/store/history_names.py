"""Finds entries of a replica's copy of history by the names of their objects, also of deleted ones.

The names are inside the entries, where SQLite cannot query them, so a table indexes them. Entries
added by a release without that table are indexed at the next query. All methods block.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterable, Iterator

from controlplane.store.history_filter import name_of
from shared.records.history_entries import HistoryEntry

_TABLES = """
CREATE TABLE IF NOT EXISTS history_name (
    name TEXT NOT NULL,
    seq INTEGER NOT NULL,
    PRIMARY KEY (name, seq)
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS history_named (id INTEGER PRIMARY KEY, until INTEGER NOT NULL);
INSERT OR IGNORE INTO history_named VALUES (1, 0);
"""


class HistoryNames:
    """``entry_of`` decodes an entry."""

    def __init__(
        self, database: sqlite3.Connection, entry_of: Callable[[bytes], HistoryEntry]
    ) -> None:
        self._database = database
        self._entry_of = entry_of

    def prepare(self) -> None:
        self._database.executescript(_TABLES)

    def index_next(self, limit: int) -> bool:
        """List the names of the next entries. Returns whether all are listed."""
        (until,) = self._database.execute("SELECT until FROM history_named").fetchone()
        rows = self._database.execute(
            "SELECT seq, body FROM history WHERE seq > ? ORDER BY seq LIMIT ?", (until, limit)
        ).fetchall()
        if rows:
            found = ((name_of(self._entry_of(body)), seq) for seq, body in rows)
            with self._database:
                self._database.executemany(
                    "INSERT OR IGNORE INTO history_name VALUES (?, ?)",
                    [each for each in found if each[0]],
                )
                self._database.execute("UPDATE history_named SET until = ?", (rows[-1][0],))
        return len(rows) < limit

    def entries(
        self, name: str, since: int, until: int | None, *, newest: bool
    ) -> Iterator[HistoryEntry]:
        """Yield the entries about objects with a name, in (``since``, ``until``], by their seq."""
        order = "DESC" if newest else "ASC"
        # A cross join keeps SQLite from beginning with the other table.
        rows = self._database.execute(
            "SELECT body FROM history_name AS named CROSS JOIN history USING (seq)"
            " WHERE named.name = ? AND named.seq > ? AND named.seq <= ?"
            f" ORDER BY named.seq {order}",
            (name, since, 2**62 if until is None else until),
        )
        return (self._entry_of(body) for (body,) in rows)

    def forget(self, entries: Iterable[HistoryEntry]) -> None:
        """Drop the names of deleted entries, in the transaction that deletes them."""
        self._database.executemany(
            "DELETE FROM history_name WHERE name = ? AND seq = ?",
            [(name_of(entry), entry.seq) for entry in entries],
        )

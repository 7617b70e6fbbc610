"""Reads pages from the index: cell after cell, and in each the oldest object first.

So a page costs the same however many cells there are, and a cursor is valid at every replica.
"""

from __future__ import annotations

import json
import sqlite3
import zlib
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from controlplane.features.federation.index.filters import Filter, Range
from controlplane.features.federation.index.rows import UNREADABLE, Row, row_of
from controlplane.features.federation.index.writer import is_damage
from shared.errors import Unavailable

# Each name that the trigrams find costs a look-up of about 3 us. If there are more, the text is so
# common that a scan of the names fills a page sooner.
CANDIDATES_MAX = 4000
# A text can be common in one cell alone, such as its site's name. Finding that cell spares the scan
# of all before it.
CLUSTERED_MAX = 120_000
_TRIGRAM = 3
# Reading so many matches of a trigram takes a tenth of a millisecond.
_SAMPLE = 500


class IndexDamaged(Unavailable):
    """The index's file must be rebuilt."""


# The numbers of the rows that can match a search, by cell.
Candidates = dict[str, list[int]]


class IndexReader:
    """Runs queries on one file, one at a time. Methods raise IndexDamaged, Unavailable."""

    def __init__(self, path: Path) -> None:
        self._uri = f"{path.absolute().as_uri()}?mode=ro"
        self._db: sqlite3.Connection | None = None

    def close(self) -> None:
        if self._db is not None:
            self._db.close()
        self._db = None

    def candidates(self, search: str) -> Candidates | None:
        """Return the rows whose names contain a text; None if the text is short or common."""
        pairs = self._over_matches("json_group_array(json_array(cell, n))", search, CANDIDATES_MAX)
        if pairs is None:
            return None
        found: Candidates = {}
        for cell, number in pairs:
            found.setdefault(cell, []).append(number)
        return found

    def cells_with(self, search: str) -> set[str] | None:
        """Return the cells that have such a name; None if the text is short or very common."""
        cells = self._over_matches("json_group_array(DISTINCT cell)", search, CLUSTERED_MAX)
        return None if cells is None else set(cells)

    def read(
        self, ranges: Sequence[Range], wanted: Filter, candidates: Candidates | None, limit: int
    ) -> list[tuple[str, Row]]:
        """Return the first matching rows of the ranges, each with its cell's id."""
        found: list[tuple[str, Row]] = []
        for part in ranges:
            if len(found) >= limit:
                break
            numbers = None if candidates is None else candidates.get(part.cell, [])
            stored = self._query(*_select(part, wanted, numbers, limit - len(found)))
            try:
                found += [(part.cell, row_of(wanted.kind, blob)) for (blob,) in stored]
            except (zlib.error, TypeError, *UNREADABLE) as error:
                raise IndexDamaged(f"a row is unreadable: {error}") from error
        return found

    def _over_matches(self, aggregate: str, search: str, limit: int) -> Any:
        """Return a JSON aggregate of the rows with a text in their name; None for too many.

        One value, since Python gives up its interpreter lock for every row of a result.
        """
        starts = range(len(search) - _TRIGRAM + 1)
        trigrams = {search[start : start + _TRIGRAM].replace('"', '""') for start in starts}
        if not trigrams:
            return None
        terms = [f'"{trigram}"' for trigram in sorted(trigrams)]
        match = " AND ".join([term for term in terms if not self._is_everywhere(term)] or terms)
        ((count, found),) = self._query(
            f"SELECT count(*), {aggregate} FILTER (WHERE instr(name, ?)) "
            "FROM (SELECT rowid AS found FROM words WHERE words MATCH ? LIMIT ?) "
            "CROSS JOIN object ON n = found",
            [search, match, limit + 1],
        )
        return None if count > limit else json.loads(found)

    def _is_everywhere(self, term: str) -> bool:
        """Return whether half of the oldest and of the newest names contain a trigram.

        Such a trigram excludes few rows, and FTS5 would step through all of its matches.
        """
        match = "SELECT rowid FROM words WHERE words MATCH ?1 ORDER BY rowid {} LIMIT 1 OFFSET ?2"
        ((is_dense,),) = self._query(
            f"SELECT CASE WHEN ({match.format('ASC')}) <= (SELECT min(n) FROM object) + 2 * ?2 "
            f"THEN ({match.format('DESC')}) >= (SELECT max(n) FROM object) - 2 * ?2 END",
            [term, _SAMPLE],
        )
        return bool(is_dense)

    def _query(self, query: str, values: Sequence[object]) -> list[sqlite3.Row]:
        try:
            if self._db is None:
                self._db = sqlite3.connect(self._uri, uri=True, check_same_thread=False)
            return self._db.execute(query, values).fetchall()
        except sqlite3.Error as error:
            if is_damage(error) or error.sqlite_errorcode == sqlite3.SQLITE_CANTOPEN:
                raise IndexDamaged(str(error)) from error
            raise Unavailable(f"this replica cannot read its index of cells: {error}") from error


def _select(
    part: Range, wanted: Filter, numbers: list[int] | None, limit: int
) -> tuple[str, list[object]]:
    terms: list[tuple[str, object]] = [
        ("cell = ?", part.cell),
        ("kind = ?", wanted.kind.value),
        ("id > ?", part.after),
        _tenant_term(part.tenants),
        ("name = ?", wanted.name),
        ("instr(name, ?)", wanted.search),
        ("n IN (SELECT value FROM json_each(?))", None if numbers is None else json.dumps(numbers)),
        *(("instr(tags, ?)", tag) for tag in wanted.tags),
    ]
    terms = [(term, value) for term, value in terms if value is not None]
    if numbers is not None:
        index = "NOT INDEXED"
    elif wanted.name is not None:
        index = "INDEXED BY by_name"
    else:
        index = "INDEXED BY by_id" if part.tenants is None else "INDEXED BY by_tenant"
    where = " AND ".join(term for term, _ in terms)
    query = f"SELECT row FROM object {index} WHERE {where} ORDER BY id LIMIT ?"
    return query, [*(value for _, value in terms), limit]


def _tenant_term(tenants: tuple[str, ...] | None) -> tuple[str, object]:
    """Return the condition on tenants; with ``=`` the index has the rows in order."""
    if tenants is not None and len(tenants) == 1:
        return "tenant = ?", tenants[0]
    listed = None if tenants is None else json.dumps(tenants)
    return "tenant IN (SELECT value FROM json_each(?))", listed

"""Builds SQL queries of the copy of history, which walk its indexes in order."""

from __future__ import annotations

from collections.abc import Sequence

# What one query may return; the API's pages are smaller.
PAGE_MAX = 1000


class RowQuery:
    """Builds one query: a subquery for each value of ``any_of``, merged in order.

    With separate subqueries SQLite walks an index in order and stops at the limit; with ``IN`` it
    would read all matches and sort them.
    """

    def __init__(
        self,
        entry_type: str,
        order: str,
        limit: int,
        *,
        descending: bool = False,
    ) -> None:
        # The type is a literal in the text: only then SQLite uses a partial index.
        self._conditions = [f"type = '{entry_type}'"]
        self._values: list[object] = []
        self._order = f"ORDER BY {order} DESC" if descending else f"ORDER BY {order}"
        self._columns = f"{order}, body"
        self._limit = min(limit, PAGE_MAX)
        self._parts: tuple[Sequence[str], Sequence[tuple[object, ...]]] = ((), ((),))

    def where(self, condition: str, value: object) -> None:
        self._conditions.append(condition)
        self._values.append(value)

    def where_in(self, column: str, values: Sequence[object] | None) -> None:
        """Keep only rows with these values of a column; None keeps all."""
        if values is not None:
            placeholders = ", ".join("?" * len(values))
            self._conditions.append(f"{column} IN ({placeholders})")
            self._values += values

    def any_of(self, columns: Sequence[str], values: Sequence[tuple[object, ...]]) -> None:
        """Make a subquery for each of these values of the columns."""
        self._parts = (columns, tuple(dict.fromkeys(values)))

    def finished(self) -> tuple[str, list[object]]:
        """Return the text and its values; an empty text when nothing can match."""
        columns, each = self._parts
        conditions = [*self._conditions, *(f"{column} = ?" for column in columns)]
        part = f"SELECT {self._columns} FROM history WHERE {' AND '.join(conditions)}"
        part = f"SELECT * FROM ({part} {self._order} LIMIT {self._limit})"
        values = [value for part_values in each for value in (*self._values, *part_values)]
        text = " UNION ALL ".join([part] * len(each))
        return (f"{text} {self._order} LIMIT {self._limit}" if text else ""), values

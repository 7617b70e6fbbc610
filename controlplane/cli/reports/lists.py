"""Fetches each list of a query once, and indexes it for joins."""

from __future__ import annotations

from collections import defaultdict
from typing import Any

from msgspec import Struct

from controlplane.cli.core.client import BASE, Client, Query, decode
from controlplane.cli.core.errors import ApiProblem, CliError, Several

# About as many objects as a cluster is built for.
ROWS_MAX = 100_000
# More than the API has lists; it bounds the requests of aliases with different arguments.
LISTS_MAX = 100


class Row(Struct, frozen=True):
    """An object of a list, or a part of one; names in it refer to objects of ``tenant``."""

    fields: dict[str, Any]
    tenant: str | None


class Lists:
    """Caches the lists of one query, and their errors. Methods raise CliError."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._fetched: dict[tuple[str, Query, int | None], list[Row] | CliError] = {}
        self._indexes: dict[str, dict[object, Row]] = {}
        self._groups: dict[tuple[str, str], dict[str, list[Row]]] = {}
        self._row_count = 0
        # An error that concerns the whole query: nothing more is fetched.
        self.fatal: CliError | None = None

    def rows(self, name: str, query: Query = (), limit: int | None = None) -> list[Row]:
        key = (name, query, limit)
        if key not in self._fetched and self.fatal is None:
            try:
                self._fetched[key] = self._fetch(name, query, limit)
            except ApiProblem as error:
                self._fetched[key] = error
            except CliError as error:
                self.fatal = error
        found = self.fatal or self._fetched[key]
        if isinstance(found, CliError):
            raise CliError(f"cannot list {name}: {found}")
        return found

    def find(self, name: str, reference: str, tenant: str | None) -> Row | None:
        """Return the object with this id, or with this name in the tenant or in no tenant."""
        if name not in self._indexes:
            rows = self.rows(name)
            self._indexes[name] = {(row.tenant, row.fields.get("name")): row for row in rows}
            self._indexes[name] |= {row.fields["id"]: row for row in rows}
        index = self._indexes[name]
        return (
            index.get(reference) or index.get((tenant, reference)) or index.get((None, reference))
        )

    def referring(self, name: str, path: tuple[str, ...], target: str, row: Row) -> list[Row]:
        """Return the objects of a list whose field at ``path`` names a row of ``target``."""
        if (name, target) not in self._groups:
            groups = defaultdict(list)
            for other in self.rows(name):
                reference = value_at(other, path)
                if reference and (found := self.find(target, reference, other.tenant)):
                    groups[found.fields["id"]].append(other)
            self._groups[name, target] = groups
        return self._groups[name, target].get(row.fields["id"], [])

    def raise_failures(self) -> None:
        """Raise the errors of the lists that the API has refused, if any."""
        failures = [
            (name, found)
            for (name, _, _), found in self._fetched.items()
            if isinstance(found, CliError)
        ]
        if failures:
            raise Several(failures, len(self._fetched))

    def _fetch(self, name: str, query: Query, limit: int | None) -> list[Row]:
        if len(self._fetched) >= LISTS_MAX:
            raise CliError(f"the query reads more than {LISTS_MAX} lists", "use fewer aliases")
        at_most = min(limit or ROWS_MAX + 1, ROWS_MAX + 1 - self._row_count)
        items = self._client.collect(f"{BASE}/{name}", query, at_most).items
        self._row_count += len(items)
        if self._row_count > ROWS_MAX:
            raise CliError(
                f"the query reads more than {ROWS_MAX:,} rows, the last of them from {name}",
                "add a filter or `limit` to the list, or select one tenant",
            )
        objects = (decode(item, dict[str, Any]) for item in items)
        return [Row(fields, fields.get("tenant") or None) for fields in objects]


def value_at(row: Row, path: tuple[str, ...]) -> Any:
    value: Any = row.fields
    for key in path:
        value = (value or {}).get(key)
    return value

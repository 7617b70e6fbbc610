"""Collects rows of OVN's north database, and finds the operations that change them. Pure.

Each row's UUID follows from a label. A south database that was made from one north database so fits
the next one row for row, and nodes change no flow when another replica leads.
"""

from __future__ import annotations

import uuid
from collections.abc import Iterable, Mapping
from typing import Any

from controlplane.features.ovn import ovsdb
from controlplane.features.ovn.ovsdb import Operation, Row

Reference = tuple[str, str]

SWITCH = "Logical_Switch"
_NAMESPACE = uuid.UUID("0b0f6d0e-32a1-5c47-8e55-6e6f76616372")


def row_uuid(label: str) -> str:
    return str(uuid.uuid5(_NAMESPACE, label))


def switch_uuid(network_id: str) -> str:
    return row_uuid(f"{network_id}/switch")


def map_of(pairs: Mapping[str, object]) -> tuple[str, object]:
    return "map", tuple((key, str(value)) for key, value in pairs.items())


class RowSet:
    """Rows by UUID, each with its table.

    ``links`` are their places in the columns of switches, which they share with other rows.
    """

    def __init__(self, parts: Iterable[RowSet] = ()) -> None:
        self.rows: dict[str, tuple[str, Row]] = {}
        self.links: dict[tuple[str, str, Reference], None] = {}
        for part in parts:
            self.rows |= part.rows
            self.links |= part.links

    def add(self, table: str, label: str, /, **columns: object) -> Reference:
        """Add a row; a label must always have the same columns."""
        identity = row_uuid(label)
        self.rows[identity] = table, columns
        return "uuid", identity

    def link(self, switch: str, column: str, reference: Reference) -> None:
        self.links[switch, column, reference] = None

    def operations_for(self, wanted: RowSet) -> list[Operation]:
        """Return the operations that turn these rows into others."""
        operations = []
        for identity, (table, columns) in wanted.rows.items():
            if identity not in self.rows:
                operations.append(ovsdb.insert(table, identity, columns))
                continue
            present = self.rows[identity][1]
            if changed := {key: value for key, value in columns.items() if present[key] != value}:
                operations.append(ovsdb.update(table, identity, changed))
        for how, links, others in (("delete", self, wanted), ("insert", wanted, self)):
            operations += [
                ovsdb.mutate(SWITCH, switch, column, how, (reference,))
                for switch, column, reference in links.links
                if (switch, column, reference) not in others.links
            ]
        return operations + [
            ovsdb.delete(table, ovsdb.with_uuid(identity))
            for identity, (table, _) in self.rows.items()
            if identity not in wanted.rows
        ]

    def is_in(self, tables: Mapping[str, Mapping[str, Row]]) -> bool:
        """Return whether the rows of a database, by table and UUID, include these unchanged."""
        for identity, (table, columns) in self.rows.items():
            found = tables[table].get(identity)
            if found is None or any(_atoms(found[c]) != _atoms(columns[c]) for c in columns):
                return False
        return all(
            switch in tables[SWITCH] and reference in _atoms(tables[SWITCH][switch][column])
            for switch, column, reference in self.links
        )


def _atoms(value: Any) -> set[object]:
    """Return the members of a value, whether it is in OVSDB's notation or in ours."""
    is_sequence = isinstance(value, list | tuple)
    members = value[1] if is_sequence and value[0] in ("set", "map") else (value,)
    return {tuple(member) if isinstance(member, list) else member for member in members}

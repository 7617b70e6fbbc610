"""Finds records in a backup's keys, and their later values in audit records."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from controlplane.store import keys
from shared.errors import RecordUnreadable
from shared.model import Record
from shared.records.history_entries import AuditRecord
from shared.records.identity import RANKS, Role
from shared.runtime.codec import unpack

Items = Sequence[tuple[str, bytes]]

# An audit record has a long value only as the beginning of a text.
ABRIDGED = "its audit record is abridged"


def records_in(items: Items, *kinds: type[Record]) -> Iterator[tuple[str, Record]]:
    for key, value in items:
        try:
            if keys.holds_record(key) and keys.record_kind(key) in kinds:
                yield key, unpack(value, keys.record_kind(key))
        except RecordUnreadable:
            continue  # The restore leaves it out, and says so.


def has_action(audited: Iterable[AuditRecord], *actions: str) -> bool:
    return any(entry.action in actions for entry in audited)


def changes_of(
    audited: Iterable[AuditRecord], field: str, record_id: str = ""
) -> list[tuple[object, object]]:
    """Return a field before and after each of its changes; by default of the audited object."""
    return [
        (change.before, change.after)
        for entry in audited
        for change in entry.changes
        if (change.object, change.field) == (record_id or entry.object, field)
    ]


def lower_role(role: Role, later: object) -> Role | None:
    """Return the lower of a role and its later value; None if there is no later one."""
    return next((rank for rank in RANKS if rank in (role, later)), None) if later else None

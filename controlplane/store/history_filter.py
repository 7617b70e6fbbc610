"""Selects entries of history: by owner, object, name and kind. Pure."""

from __future__ import annotations

import enum

from msgspec import Struct

from shared.derived.event_kinds import kind_matches
from shared.model import DEFAULT_TENANT, Operation
from shared.records.history_entries import AuditRecord, Event, FinishedOperation, HistoryEntry

# Cluster-scoped entries have the empty owner. Up to schema level 3 they were stored under the
# default tenant, and only their kind distinguishes them from that tenant's entries.
CELL = ""
KINDS_OF_CELL = ("cluster.", "flavor.", "join_token.", "network.", "node.")


class EntryType(enum.StrEnum):
    EVENT = "event"
    AUDIT = "audit"
    OPERATION = "operation"


class Owners(Struct, frozen=True):
    """Owners that a reader may see: ``tenants`` by id, None for all; ``cell``: the cluster."""

    tenants: tuple[str, ...] | None
    cell: bool = False

    def include(self, owner: str) -> bool:
        if owner == CELL:
            return self.cell
        return self.tenants is None or owner in self.tenants

    def named(self) -> tuple[str, ...] | None:
        """Return the owners one by one; None if all tenants are among them."""
        if self.tenants is None:
            return None
        tenants = tuple(tenant for tenant in self.tenants if tenant != CELL)
        return (*tenants, CELL) if self.cell else tenants


class EntryFilter(Struct, frozen=True, kw_only=True):
    """Selects events or audit records: those in (``since``, ``until``] that match all given fields.

    ``objects`` are ids, ``names`` those that objects had when an entry was made: either is enough.
    ``kinds`` are names, or prefixes (``vm.*``); an audit record's kind is its action. ``newest``:
    of more than ``limit`` matches, return the newest instead of the oldest.
    """

    type: EntryType = EntryType.EVENT
    owners: Owners
    since: int = 0
    until: int | None = None
    objects: tuple[str, ...] = ()
    names: tuple[str, ...] = ()
    kinds: tuple[str, ...] = ()
    limit: int = 100
    newest: bool = False


class OperationFilter(Struct, frozen=True, kw_only=True):
    """Selects finished operations: with an id below ``before``, and ended by ``until``.

    ``target`` is an id, ``name`` the target's name at that time: either is enough.
    """

    owners: Owners
    target: str | None = None
    name: str | None = None
    kinds: tuple[str, ...] = ()
    before: str | None = None
    until: int | None = None
    limit: int = 100


def owner_of(tenant: str, kind: str) -> str:
    """Return the owner of an event, audit record or operation: its tenant, or ``CELL``."""
    return CELL if tenant == DEFAULT_TENANT and kind.startswith(KINDS_OF_CELL) else tenant


def matches(entry: Event | AuditRecord, wanted: EntryFilter) -> bool:
    """Return whether a filter selects an entry."""
    if isinstance(entry, Event):
        entry_type, kind = EntryType.EVENT, entry.kind
    else:
        entry_type, kind = EntryType.AUDIT, entry.action
    return (
        entry_type is wanted.type
        and entry.seq > wanted.since
        and (wanted.until is None or entry.seq <= wanted.until)
        and wanted.owners.include(owner_of(entry.tenant, kind))
        and (
            not (wanted.objects or wanted.names)
            or entry.object in wanted.objects
            or name_of(entry) in wanted.names
        )
        and kind_matches(kind, wanted.kinds)
    )


def is_wanted(operation: Operation, wanted: OperationFilter) -> bool:
    """Return whether a filter selects an operation, whatever its target."""
    return (
        (wanted.before is None or operation.id < wanted.before)
        and wanted.owners.include(owner_of(operation.tenant, operation.kind))
        and kind_matches(operation.kind, wanted.kinds)
    )


def name_of(entry: HistoryEntry) -> str:
    """Return the name of an entry's object at that time; empty if it was not noted."""
    if isinstance(entry, FinishedOperation):
        return entry.operation.target_name
    if isinstance(entry, Event) and not entry.name:
        # Events of creations and deletions have always had the name among their data.
        return str(entry.data.get("name") or "")
    return entry.name if isinstance(entry, Event | AuditRecord) else ""

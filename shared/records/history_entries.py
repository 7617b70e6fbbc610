"""The entries of a cluster's history: events, audit records and finished operations."""

from __future__ import annotations

from datetime import datetime
from typing import Any

from msgspec import Struct

from shared.model import DEFAULT_TENANT, Operation
from shared.parts.audit import FieldChange
from shared.records.ledger import LedgerEntry


class Event(Struct, frozen=True, kw_only=True, tag="event", gc=False):
    """An event in the history; ``seq`` has no gaps.

    ``name`` is the object's name at that time; empty below schema level 4. ``ledger`` is the packed
    note of its transaction (``shared/records/ledger.py``), if it carries that; users do not see it.
    """

    seq: int
    id: str
    kind: str
    object: str
    tenant: str = DEFAULT_TENANT
    at: datetime
    by: str
    data: dict[str, Any] = {}
    name: str = ""
    ledger: bytes = b""


class AuditRecord(Struct, frozen=True, kw_only=True, tag="audit", gc=False):
    """A requested change with its user, or the refused attempts of a minute.

    ``account`` is the id of the user or service account, ``address`` the client's. ``refused`` is
    the reason of ``count`` refused attempts; empty for a change. Records are chained from schema
    level 4 on: ``number`` counts from 1, ``previous`` is the ``seq`` of the record before, and
    ``link`` the digest of this record and of that one's link. After a restore a new chain begins:
    ``earlier`` is the last link of the one before. ``name`` is the object's name at that time.
    ``cause`` says why a VM group, a schedule or an expiry has acted.
    """

    seq: int
    id: str
    action: str
    object: str
    tenant: str = DEFAULT_TENANT
    at: datetime
    by: str
    request_id: str = ""
    account: str = ""
    address: str = ""
    changes: tuple[FieldChange, ...] = ()
    refused: str = ""
    count: int = 0
    number: int = 0
    previous: int = 0
    earlier: bytes = b""
    link: bytes = b""
    name: str = ""
    cause: str = ""


class FinishedOperation(Struct, frozen=True, kw_only=True, tag="operation", gc=False):
    """An operation that has ended, on its way from etcd into the replicas' history."""

    seq: int
    operation: Operation
    ledger: bytes = b""


HistoryEntry = Event | AuditRecord | FinishedOperation | LedgerEntry

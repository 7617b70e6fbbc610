"""Defines the SQLite table of history, its indexes, and how an entry is stored as a row."""

from __future__ import annotations

import sqlite3

from controlplane.store.history_filter import (
    CELL,
    KINDS_OF_CELL,
)
from shared.model import DEFAULT_TENANT
from shared.records.history_entries import AuditRecord, FinishedOperation, HistoryEntry
from shared.records.ledger import LedgerEntry
from shared.runtime.codec import pack, unpack

# Each index returns the rows of one query in order, so that no query sorts rows or reads rows that
# it does not return; ``test_history`` checks SQLite's query plans.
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
# A generated column, so that release 0.4, which does not know it, can still write to the file.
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


def create_schema(database: sqlite3.Connection) -> None:
    """Create the table, its columns and its indexes where they are missing."""
    database.executescript(_TABLE)
    columns = database.execute("PRAGMA table_xinfo(history)").fetchall()
    if "owner" not in {column[1] for column in columns}:
        database.executescript(_OWNER)
    database.executescript(_INDEXES)


def decode_entry(body: bytes) -> HistoryEntry:
    return unpack(body, HistoryEntry)  # type: ignore[arg-type]


def encode_row(entry: HistoryEntry) -> tuple[object, ...]:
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

"""Shares the fixtures of ``tests/unit/core/commands/test_audit_chain.py``."""

from __future__ import annotations

from typing import Any

from controlplane.commands.audit_chain import end_at, linked
from shared.records.history_entries import AuditRecord
from tests.worlds.core.world import BORN

Records = list[AuditRecord]


def record(seq: int, **changes: Any) -> AuditRecord:
    fields = {"action": "vm.start", "object": f"vm-{seq}", "at": BORN, "by": "ann"} | changes
    return AuditRecord(seq=seq, id=f"audit-{seq}", **fields)


def chain(seqs: range) -> Records:
    """Return linked records; others of history lie between them."""
    found: Records = []
    for seq in seqs:
        found.append(linked(record(seq), end_at(found[-1]) if found else None))
    return found

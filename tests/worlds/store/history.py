"""Shares the fixtures of ``tests/unit/core/store/test_history.py``."""

from __future__ import annotations

from controlplane.store.history_filter import Owners
from shared.model import Operation
from shared.records.history_entries import Event, FinishedOperation
from tests.worlds.core.world import BORN

DEFAULT = Owners(("default",))


def event(seq: int, kind: str = "vm.running", of: str = "vm-1", tenant: str = "default") -> Event:
    return Event(
        seq=seq, id=f"event-{seq}", kind=kind, object=of, tenant=tenant, at=BORN, by="leader"
    )


def finished(seq: int, of: str = "vm-1", tenant: str = "default") -> FinishedOperation:
    operation = Operation(
        id=f"op-{seq:04d}",
        kind="vm.start",
        target=of,
        tenant=tenant,
        by="user-1",
        created_at=BORN,
        updated_at=BORN,
        deadline_at=BORN,
    )
    return FinishedOperation(seq=seq, operation=operation)

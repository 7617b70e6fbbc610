"""Audits commands after a backup, and repeats their revocations in it."""

from __future__ import annotations

from typing import Any

from controlplane.cluster_backup.revocations import LaterChanges, Revocations, repeat_revocations
from controlplane.commands.transaction import Transaction
from controlplane.store import keys
from shared.model import Record
from shared.records.history_entries import AuditRecord
from shared.records.identity import (
    Tenant,
)
from shared.runtime.codec import pack, unpack
from tests.worlds.core.tables import NOW, a_cluster, a_node, world_of
from tests.worlds.core.world import CELL

TIMES: dict[str, Any] = {"created_at": NOW, "updated_at": NOW}
SHOP = Tenant(id="tenant-1", name="shop", **TIMES)


def audited(backup: tuple[Record, ...], *commands: Any) -> list[AuditRecord]:
    class Described:
        def decide(self, transaction: Transaction) -> None:
            since = transaction.savepoint()
            command.decide(transaction)
            transaction.describe_changes(since)

    world = world_of(a_cluster(), a_node("n1"), *backup)
    for command in commands:  # noqa: B007
        world.apply(Described())
    entries = (unpack(pack(entry), type(entry)) for entry in world.state.history.values())
    return [entry for entry in entries if isinstance(entry, AuditRecord)]


def restored(backup: tuple[Record, ...], log: list[AuditRecord]) -> Revocations:
    later = LaterChanges(CELL)
    later.add(log)
    return repeat_revocations([(keys.record_key(it), pack(it)) for it in backup], later)


def records_of(result: Revocations) -> dict[str, Any]:
    records = (unpack(value, keys.record_kind(key)) for key, value in result.items)
    return {record.id: record for record in records}

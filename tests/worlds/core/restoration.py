"""Shares the fixtures of ``tests/unit/core/cluster_backup/test_restoration.py``."""

from __future__ import annotations

import random
from datetime import UTC, datetime
from typing import Any

from controlplane.cluster_backup.format import Header
from controlplane.cluster_backup.restoration import Restoration, make_restoration
from controlplane.store import keys
from shared.model import Record
from shared.records.coordination import Applied
from shared.records.history_entries import HistoryEntry
from shared.runtime.codec import pack, unpack
from shared.runtime.ids import IdSource
from tests.worlds.core.world import BORN, CELL, CoreWorld, HandClock
from tests.worlds.features.backed_up import CLUSTER

NOW = datetime(2027, 1, 2, tzinfo=UTC)
EPOCH = int(NOW.timestamp())
HEADER = Header(
    cluster=CLUSTER.id,
    cell=CELL,
    epoch=1,
    revision=500,
    schema_level=2,
    release="0.2.0",
    made_at=BORN,
)
Items = list[tuple[str, bytes]]


def items_of(core: CoreWorld, *more: Record) -> Items:
    state = core.state
    records: list[Record] = [CLUSTER, *more]
    for table in (state.vms, state.nodes, state.operations, state.api_keys):
        records += [stored.record for stored in table.values()]
    found = [(keys.record_key(record), pack(record)) for record in records]
    found += [(keys.history_key(entry.seq), pack(entry)) for entry in state.history.values()]
    return [*found, (keys.COMMIT_MARKER, pack(Applied(group="group-1", seq=state.last_seq)))]


def made(items: Items, **changes: Any) -> Restoration:
    ids = IdSource(CELL, HandClock(), random.Random(3))
    given: dict[str, Any] = {"epoch": EPOCH, "now": NOW, "ids": ids} | changes
    return make_restoration(HEADER, items, **given)


def history_of(restoration: Restoration, after: int) -> list[HistoryEntry]:
    found: list[HistoryEntry] = [
        unpack(put.value, HistoryEntry)  # type: ignore[arg-type]
        for put in restoration.puts
        if put.key.startswith(keys.HISTORY)
    ]
    return [entry for entry in found if entry.seq > after]

"""Decodes the revisions of etcd into the replay's events."""

from __future__ import annotations

from controlplane.store import keys
from shared.model import Record
from shared.records.coordination import Applied, LeaderKey
from shared.records.history_entries import HistoryEntry
from shared.runtime.codec import unpack
from shared.runtime.ids import created_at_of, looks_like_id
from tests.sim.observers.events import Committed


def committed(
    revision: int, writer: str, changes: list[tuple[str, bytes | None]], time_s: float
) -> Committed:
    """Decode one revision of etcd; a value of None is a deletion."""
    leader: LeaderKey | str | None = ""
    records: list[tuple[type[Record], str, Record | None]] = []
    history: list[HistoryEntry] = []
    trimmed: list[int] = []
    date_s = 0
    for key, value in changes:
        if key == keys.LEADER:
            leader = None if value is None else unpack(value, LeaderKey)
        elif key == keys.COMMIT_MARKER and value is not None:
            group = unpack(value, Applied).group
            date_s = int(created_at_of(group).timestamp()) if looks_like_id(group) else 0
        elif key.startswith(keys.HISTORY):
            if value is None:
                trimmed.append(keys.history_seq(key))
            else:
                history.append(unpack(value, HistoryEntry))  # type: ignore[arg-type]
        elif keys.holds_record(key):
            kind, record_id = keys.record_of(key)
            records.append((kind, record_id, None if value is None else unpack(value, kind)))
    history.sort(key=lambda entry: entry.seq)
    return Committed(
        revision, writer, leader, tuple(records), tuple(history), tuple(trimmed), time_s, date_s
    )

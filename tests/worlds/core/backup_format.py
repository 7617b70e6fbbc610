"""Shares the fixtures of ``tests/unit/core/cluster_backup/test_format.py``."""

from __future__ import annotations

from datetime import UTC, datetime

from controlplane.cluster_backup.format import BackupWriter, Header

HEADER = Header(
    cluster="cluster-1",
    cell="abc123",
    epoch=3,
    revision=1000,
    schema_level=2,
    release="0.2.0",
    made_at=datetime(2026, 11, 1, 12, 0, tzinfo=UTC),
)
KEYS = (("/novacron/applied", b"mark"), ("/novacron/state/vms/vm-1", b"\x00" * 300))
ENTRIES = (b"first", b"second", b"")


def a_file(
    keys: tuple[tuple[str, bytes], ...] = KEYS, entries: tuple[bytes, ...] = ENTRIES
) -> bytes:
    writing = BackupWriter()
    pieces = [writing.header(HEADER)]
    pieces += [writing.key(key, value) for key, value in keys]
    pieces += [writing.entry(body) for body in entries]
    return b"".join((*pieces, writing.end()))

"""Samples of what records and messages say about a disk that moves."""

from __future__ import annotations

from shared.parts.disk_moves import DiskMove, MovedFile

DISK_MOVE = DiskMove(
    operation="op-1",
    disk="root",
    source="default",
    pool="fast",
    files=(MovedFile(original="vm-1-root.qcow2", copy="vm-1-root+4.qcow2"),),
    change=4,
    shared=True,
    mib_per_s=50,
    switching=True,
)

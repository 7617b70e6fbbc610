"""Samples of what records and messages say about a disk that moves."""

from __future__ import annotations

from shared.parts.disk_moves import DiskMove, DiskPivot, MovedFile, PivotRequest, PivotResult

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
PIVOT = DiskPivot(
    disk="root", pool="default", old="a+1.qcow2", new="a+3.qcow2", change=3, is_overlay=True
)
PIVOT_REQUEST = PivotRequest(disk="root", change=3, is_overlay=True)
PIVOT_RESULT = PivotResult(change=3, is_made=True)

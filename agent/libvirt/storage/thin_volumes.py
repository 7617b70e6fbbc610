"""Limits the space of a file system on an LVM thin volume to that of its thin pool.

Only root can ask how full a thin pool is, so the service ``novacron-thin-pools`` publishes that.
Without the service, the file system is taken to be the thin pool's only user.
"""

from __future__ import annotations

import contextlib
import os
import re
from pathlib import Path

from shared.runtime.physical_disks import SYSFS

STATUS = Path("/run/novacron-thin-pools/status")
_SECTOR_BYTES = 512
# After the name: start, length, transaction, and the used and total blocks of metadata and data.
_LINE = r": \d+ \d+ thin-pool \d+ \d+/\d+ (\d+)/([1-9]\d*) \S+ (\w+)"


def real_space(directory: Path, sysfs: Path = SYSFS, status: Path = STATUS) -> tuple[int, int]:
    """Return the size and the free bytes of a directory's storage. Raises OSError."""
    found, pool = os.statvfs(directory), thin_pool_of(directory, sysfs)
    size_bytes, free_bytes = found.f_blocks * found.f_frsize, found.f_bavail * found.f_frsize
    if pool is None:
        return size_bytes, free_bytes
    pool_bytes = int((pool / "size").read_text()) * _SECTOR_BYTES
    used_bytes = (found.f_blocks - found.f_bfree) * found.f_frsize
    name = re.escape((pool / "dm/name").read_text().strip())
    with contextlib.suppress(OSError):
        if line := re.search(f"(?m)^{name}{_LINE}", status.read_text(errors="replace")):
            # A pool whose metadata is full turns read-only.
            used_bytes = (
                pool_bytes * int(line[1]) // int(line[2]) if line[3] == "rw" else pool_bytes
            )
    return min(size_bytes, pool_bytes), max(0, min(free_bytes, pool_bytes - used_bytes))


def thin_pool_of(directory: Path, sysfs: Path) -> Path | None:
    device = directory.stat().st_dev
    return _thin_pool(sysfs / f"dev/block/{os.major(device)}:{os.minor(device)}")


def _thin_pool(device: Path) -> Path | None:
    """Return the thin pool below a block device, also through LUKS."""
    for uuid in device.glob("slaves/*/dm/uuid"):
        lower = uuid.parents[1]
        if found := lower if uuid.read_bytes().endswith(b"-tpool\n") else _thin_pool(lower):
            return found
    return None

"""Slows down the writing of a guest's memory, for which libvirt lifts the bandwidth limit."""

from __future__ import annotations

import contextlib
import time
from pathlib import Path

import libvirt

from tests.lab.layout import LabError

_LIMIT_S = 60.0
# More than the header, which libvirt writes before it lifts the limit.
_BEGUN_BYTES = 256 * 1024


def slow_next_snapshot(uri: str, name: str, pool_dir: Path, mib_per_s: int) -> None:
    """Limit a snapshot as soon as the pool's only memory file grows. Raises LabError."""
    with contextlib.closing(libvirt.open(uri)) as connection:
        domain, deadline = connection.lookupByName(name), time.monotonic() + _LIMIT_S
        while not any(file.stat().st_size > _BEGUN_BYTES for file in pool_dir.glob("*.memory")):
            if time.monotonic() > deadline:
                raise LabError(f"no snapshot of {name} has begun")
            time.sleep(0.002)
        domain.migrateSetMaxSpeed(mib_per_s)

"""Measures the baseline for copies of disks: `qemu-img convert` on the same machine."""

from __future__ import annotations

import os
import time
from pathlib import Path

from tests.lab.commands import run
from tests.lab.layout import SHARED_POOL_DIR
from tests.lab.nodes import LightNode


def largest_file(node: LightNode) -> Path:
    """Return the file of a VM's disk that takes the most space on a node."""
    return max(node.directory.rglob("vm-*.qcow2"), key=lambda path: path.stat().st_blocks)


def qemu_convert_s(original: Path) -> float:
    """Return how long it takes until the copy is on disk. Nothing is left to flush afterwards."""
    copy = SHARED_POOL_DIR / "converted"
    os.sync()
    began_s = time.monotonic()
    formats = ("-f", "qcow2", "-O", "qcow2", "-t", "writeback")
    run("qemu-img", "convert", "-U", *formats, str(original), str(copy))
    took_s = time.monotonic() - began_s
    copy.unlink()
    os.sync()
    return took_s

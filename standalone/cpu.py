"""Checks whether this machine's CPU can run the control plane, before anything imports numpy.

The process would die of an illegal instruction, which names no cause.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from shared.derived.findings import Finding, failed

CPU_FILE = Path("/proc/cpuinfo")
# Those of x86-64-v2, which numpy needs, as Linux names them.
FLAGS = frozenset({"cx16", "lahf_lm", "popcnt", "sse4_1", "sse4_2", "ssse3"})


def cpu(file: Path = CPU_FILE) -> Iterator[Finding]:
    """Report what the control plane needs and the CPU lacks; nothing if that cannot be read."""
    try:
        lines = file.read_text().splitlines()
    except OSError:
        return
    flags = next((line for line in lines if line.startswith("flags")), None)
    missing = set() if flags is None else FLAGS - set(flags.partition(":")[2].split())
    if missing:
        yield failed(
            "cpu",
            f"the control plane needs x86-64-v2, and this CPU has no {', '.join(sorted(missing))}",
            "give this VM the CPU type host (libvirt: mode host-passthrough)",
        )

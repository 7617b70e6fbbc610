"""Reads from the kernel how many huge pages a node has; its operator reserves them."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from shared.parts.inventory import HugePageFacts

HUGEPAGES_DIR = Path("/sys/kernel/mm/hugepages")
MOUNTS_FILE = Path("/proc/self/mounts")
# Those that a VM can ask for.
SIZES_MIB = (2, 1024)


def read_hugepages(directory: Path = HUGEPAGES_DIR) -> Iterator[HugePageFacts]:
    """Yield the huge pages of each size that the node has any of."""
    for size_mib in SIZES_MIB:
        files = directory / f"hugepages-{size_mib * 1024}kB"
        if not files.is_dir():
            continue
        total, free, reserved = (
            int((files / f"{name}_hugepages").read_text(encoding="ascii"))
            for name in ("nr", "free", "resv")
        )
        if total:
            # A reserved page counts as free until its program writes to it.
            yield HugePageFacts(size_mib=size_mib, total=total, free=max(0, free - reserved))


def mounted_sizes_mib(mounts: Path = MOUNTS_FILE) -> set[int]:
    """Return the page sizes with a hugetlbfs, through which QEMU takes its pages."""
    sizes = set()
    for line in mounts.read_text(encoding="utf-8", errors="replace").splitlines():
        _, _, kind, options, *_ = line.split()
        for option in options.split(","):
            name, _, size = option.partition("=")
            if kind == "hugetlbfs" and name == "pagesize" and size.endswith("M"):
                sizes.add(int(size[:-1]))
    return sizes

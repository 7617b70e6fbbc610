"""Counts the sizes that VMs have, for decisions that follow from the most frequent ones."""

from __future__ import annotations

import heapq
from collections import Counter

from msgspec import Struct

from shared.derived.vm_properties import devices_by_name
from shared.model import VmSpec

# Sizes beyond the most frequent ones are rare, and each costs every decision time.
SIZES_MAX = 40
# The most frequent sizes are found again after changes of this part of all VMs.
_CHANGED_PART = 16


class VmSize(Struct, frozen=True, order=True, gc=False):
    """``devices`` are the numbers of thousandths of one device, by name.

    A VM with ``hugepages_mib`` has its memory in pages of this size, which nodes set aside.
    """

    vcpus: int
    memory_mib: int
    devices: tuple[tuple[str, int], ...] = ()
    hugepages_mib: int = 0


# The most frequent sizes, each with its number of VMs.
CommonSizes = tuple[tuple[VmSize, int], ...]


class SizeCounts:
    """Follows the VMs one by one; the most frequent sizes change only with many of them."""

    def __init__(self) -> None:
        self._counts: Counter[VmSize] = Counter()
        self._total = self._changes = 0
        self._common: CommonSizes = ()

    def note(self, before: VmSpec | None, after: VmSpec | None) -> None:
        """Take a VM that is new (``before`` is None), changed or deleted (``after`` is None)."""
        if before is after:
            return
        old, new = (None if spec is None else size_of(spec) for spec in (before, after))
        if old == new:
            return
        if old is not None:
            self._add(old, -1)
        if new is not None:
            self._add(new, 1)
        self._changes += 1

    def _add(self, size: VmSize, sign: int) -> None:
        self._total += sign
        self._counts[size] += sign
        if not self._counts[size]:
            del self._counts[size]

    def common(self) -> CommonSizes:
        if self._changes * _CHANGED_PART > self._total:
            found = heapq.nsmallest(SIZES_MAX, self._counts.items(), lambda e: (-e[1], e[0]))
            self._common, self._changes = tuple(found), 0
        return self._common


def size_of(spec: VmSpec) -> VmSize:
    devices = tuple(sorted(devices_by_name(spec).items()))
    return VmSize(spec.vcpus, spec.memory_mib, devices, spec.hugepages_mib)

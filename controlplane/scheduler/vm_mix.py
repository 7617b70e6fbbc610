"""Finds the nodes that fit typically sized VMs, for scores that preserve capacity for them.

Pure: no I/O, no clock, no logging.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable

import numpy as np
import numpy.typing as npt

from shared.derived.vm_sizes import CommonSizes, VmSize

Floats = npt.NDArray[np.float64]

_numbers = itertools.count(1)


class VmMix:
    """The usual sizes of VMs, each with its share of these VMs.

    ``devices`` are the names of the devices that any of them has. Equal numbers mean the same mix:
    requests are compared by the number.
    """

    __slots__ = ("_needs", "_shares", "devices", "number", "sizes")

    def __init__(self, sizes: CommonSizes, needed_mib: Callable[[VmSize], int]) -> None:
        """``needed_mib`` returns the memory that a VM takes on its node."""
        self.number, self.sizes = next(_numbers), sizes
        self.devices = tuple(sorted({name for size, _ in sizes for name, _ in size.devices}))
        needs = [
            (size.vcpus, needed_mib(size), *(dict(size.devices).get(n, 0) for n in self.devices))
            for size, _ in sizes
        ]
        # An array for each amount, with a line for each size.
        self._needs = np.ascontiguousarray(np.array(needs, dtype=np.float64).T)[:, :, None]
        counts = np.array([count for _, count in sizes], dtype=np.float64)
        self._shares = counts / counts.sum()

    def __eq__(self, other: object) -> bool:
        return isinstance(other, VmMix) and self.sizes == other.sizes

    def __hash__(self) -> int:
        return hash(self.sizes)

    def without_capacity(self, free: Floats) -> Floats:
        """Return the fraction of typical VMs that do not fit.

        ``free`` has a line for vCPUs, for memory and for each of ``devices``, each of any shape.
        """
        lacks = free.reshape(len(free), 1, -1) < self._needs
        found: Floats = self._shares @ np.logical_or.reduce(lacks, axis=0)
        return found.reshape(free.shape[1:])

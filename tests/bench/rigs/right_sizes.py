"""Holds the product's rule for smaller VMs against what real VMs used in the four weeks after.

``vm-cpu.npz`` has ``vcpus`` of each VM, and its ``use`` in each quarter of an hour.
"""

from __future__ import annotations

from pathlib import Path

import numpy as np
from msgspec import Struct

from controlplane.features.recommendations.sizes import Size, right_size
from controlplane.telemetry.points import FIGURES, PEAKS, Points
from controlplane.telemetry.vm_days import DAYS, QUARTER_MIN, QUARTERS_A_DAY, usage_in

FILE = "vm-cpu.npz"
SHORT_MAX = 0.08
SAVED_MIN = 0.20
LATER = 28 * QUARTERS_A_DAY
# A guest that uses more than this part of its vCPUs wants more.
BUSY = 0.95
LACK_MAX_MIN = 40


class RightSizes(Struct, frozen=True):
    """The shares of VMs made smaller, of all vCPUs saved, and of smaller VMs that lacked CPU."""

    smaller: float
    saved: float
    short: float

    @property
    def holds(self) -> bool:
        return self.short <= SHORT_MAX and self.saved >= SAVED_MIN


def measure(file: Path) -> RightSizes:
    """Return the mean over moments that are a week apart."""
    with np.load(file) as data:
        cpus, vcpus = (data["use"] / 255.0) ** 2 * 32, data["vcpus"].astype(np.int64)
    rows = []
    for now in range(DAYS * QUARTERS_A_DAY, cpus.shape[1] - LATER, 7 * QUARTERS_A_DAY):
        new = np.array([_vcpus(use, int(had), now) for use, had in zip(cpus, vcpus, strict=True)])
        later, smaller = cpus[:, now : now + LATER], new < vcpus
        lacking = (later > BUSY * new[:, None]) & (later <= BUSY * vcpus[:, None])
        short = lacking.sum(axis=1)[smaller] * QUARTER_MIN > LACK_MAX_MIN
        rows.append((smaller.mean(), 1 - new.sum() / vcpus.sum(), short.mean()))
    return RightSizes(*np.mean(rows, axis=0).tolist())


def _vcpus(cpus: np.ndarray, vcpus: int, now: int) -> int:
    """Return the vCPUs that a VM keeps, by the 30 days before a quarter hour."""
    quarters = np.arange(now - DAYS * QUARTERS_A_DAY, now)
    means = np.zeros((len(quarters), len(FIGURES)))
    means[:, FIGURES.index("cpu_percent")] = 100 * cpus[quarters]
    covered_s = np.full(len(quarters), 60.0 * QUARTER_MIN)
    points = Points(quarters * QUARTER_MIN, covered_s, means, np.zeros((len(means), len(PEAKS))))
    right = right_size(usage_in(points, vcpus, now // QUARTERS_A_DAY), Size(vcpus, 1024))
    return vcpus if right is None else min(vcpus, right.vcpus)

"""Computes the cluster's busiest quarter hours, and the CPUs that each VM used in them.

A quarter is the number of quarter hours since 1970. Each replica has the figures of those agents
that sent to it at the time, so every figure comes with the time that it covers, and the parts of
several replicas add up.
"""

from __future__ import annotations

import hashlib
from collections import defaultdict
from collections.abc import Iterable, Sequence

import numpy as np
import numpy.typing as npt
from msgspec import Struct

from controlplane.telemetry.points import Floats
from shared.derived.busy_moments import MOMENTS

Keys = npt.NDArray[np.uint64]

QUARTER_S = 900
DAY = 96
WEEK = 7 * DAY
# The very busiest quarter hours are mostly neighbours. Every fourth shows more kinds of peaks.
EVERY = 4
# A quarter hour with figures for less of the running vCPUs says too little about the cluster.
COVERED_PART_MIN = 1 / 3
# A VM's figure of a few seconds shows one burst, not its load.
COVERED_S_MIN = 60.0
# The figures that a VM needs, so that its boot is not taken for its load.
FIGURES_MIN = 4
# For young VMs, a quarter hour of every three hours of the last day is read besides the moments.
LAST_DAY_EVERY = 12

# Ids would be four times as large as their hashes. Half precision is exact to 0.1 %.
_ROW = np.dtype([("key", "<u8"), ("cpus", "<f2"), ("covered_s", "<u2")])
ROW_BYTES = _ROW.itemsize
_FIGURE_MAX = 60_000


class QuarterTotal(Struct, frozen=True, kw_only=True, gc=False):
    """What one replica has seen of all VMs in a quarter hour.

    ``used_s`` is their CPU time, and ``covered_vcpu_s`` the time with figures, for each vCPU.
    ``running_vcpus`` are those of all running VMs of the cluster, and ``replicas`` the names of the
    registered ones, both at its end.
    """

    quarter: int
    used_s: float
    covered_vcpu_s: float
    running_vcpus: int
    replicas: tuple[str, ...] = ()


def keys_of(vm_ids: Iterable[str]) -> Keys:
    """Return the numbers that stand for VMs in rows."""
    digests = (hashlib.blake2b(vm_id.encode(), digest_size=8).digest() for vm_id in vm_ids)
    return np.frombuffer(b"".join(digests), "<u8")


def encode_rows(keys: Keys, cpus: Floats, covered_s: Floats) -> bytes:
    """Return a row for each VM: its mean CPUs, and for how long they were measured."""
    rows = np.empty(len(keys), _ROW)
    rows["key"] = keys
    rows["cpus"] = np.minimum(cpus, _FIGURE_MAX)
    rows["covered_s"] = np.minimum(np.rint(covered_s), _FIGURE_MAX)
    return rows.tobytes()


def cpus_in(keys: Keys, parts: Iterable[bytes]) -> Floats:
    """Return each VM's mean CPUs in the rows of all parts; NaN where too little time is covered."""
    rows = np.frombuffer(b"".join(part for part in parts if len(part) % ROW_BYTES == 0), _ROW)
    found = np.full(len(keys), np.nan)
    if not len(keys):
        return found
    order = np.argsort(keys)
    places = order[np.minimum(np.searchsorted(keys[order], rows["key"]), len(keys) - 1)]
    wanted = keys[places] == rows["key"]
    rows, places = rows[wanted], places[wanted]
    weights = rows["covered_s"].astype(np.float64)
    covered_s = np.bincount(places, weights, len(keys))
    used_s = np.bincount(places, rows["cpus"] * weights, len(keys))
    np.divide(used_s, covered_s, out=found, where=covered_s >= COVERED_S_MIN)
    return found


def cluster_cpus(totals: Iterable[QuarterTotal]) -> dict[int, float]:
    """Return the CPUs in use in the whole cluster, by quarter, from the totals of all replicas.

    The sum alone would be low whenever an absent replica had many agents, and high where two have
    got the same samples. So the vCPUs with figures stand for all that were running.
    """
    by_quarter: dict[int, list[QuarterTotal]] = defaultdict(list)
    for total in totals:
        by_quarter[total.quarter].append(total)
    found: dict[int, float] = {}
    for quarter, parts in by_quarter.items():
        running = max(part.running_vcpus for part in parts)
        covered = sum(part.covered_vcpu_s for part in parts)
        if covered >= COVERED_PART_MIN * running * QUARTER_S > 0:
            found[quarter] = sum(part.used_s for part in parts) / covered * running
    return found


def busiest_quarters(totals: Iterable[QuarterTotal]) -> tuple[int, ...]:
    """Return the moments, in order of time; none with less than a day of figures."""
    cpus = cluster_cpus(totals)
    if len(cpus) < DAY:
        return ()
    busiest = sorted(cpus, key=lambda quarter: (cpus[quarter], quarter), reverse=True)
    return tuple(sorted(busiest[: MOMENTS * EVERY : EVERY]))


def last_day_quarters(present: int) -> range:
    """Return the quarters that are read for young VMs; they change only every three hours."""
    last = (present - 1) // LAST_DAY_EVERY * LAST_DAY_EVERY
    return range(last, last - DAY, -LAST_DAY_EVERY)


def cpus_by_vm(
    vm_ids: Sequence[str], at_moments: Sequence[Floats], others: Sequence[Floats]
) -> dict[str, Sequence[float]]:
    """Return the CPUs of the VMs at all moments, from a result of ``cpus_in`` for each quarter.

    A VM that was off or did not exist at a moment runs at the next peak, so it does not count as
    idle: it gets the mean of the moments at which it is known. If those are too few, the ``others``
    count for that mean, too. With too few figures even then, it is left out.
    """
    moments = np.column_stack(at_moments)
    basis = np.column_stack((moments, *others))
    basis[np.isfinite(moments).sum(axis=1) >= FIGURES_MIN, len(at_moments) :] = np.nan
    figures = np.isfinite(basis).sum(axis=1)
    mean = np.nansum(basis, axis=1) / np.maximum(figures, 1)
    filled = np.where(np.isnan(moments), mean[:, None], moments)
    known = np.flatnonzero(figures >= FIGURES_MIN).tolist()
    return {vm_ids[place]: tuple(filled[place].tolist()) for place in known}

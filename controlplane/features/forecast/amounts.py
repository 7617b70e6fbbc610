"""Adds up node capacity: the allocations and limits of memory, vCPUs and each pool."""

from __future__ import annotations

import enum
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import date

import numpy as np
from msgspec import Struct

from controlplane.features.forecast.simulation import YEAR, Floats, Series
from shared.parts.pools import DEFAULT_LIMITS, PoolLimits
from shared.records.ledger import NodeCapacity, PoolRoom, Room

# The oldest forecast that is tried is a year old, and was made of the year before it.
DAYS_READ = 2 * YEAR + 1


class ForecastResource(enum.StrEnum):
    """Memory is measured in MiB, and pools in GiB."""

    MEMORY = "memory"
    VCPUS = "vcpus"
    POOL = "pool"


class Subject(Struct, frozen=True, order=True):
    """What can be full. ``group`` names some nodes, such as ``rack=a``; empty: the cluster."""

    group: str
    resource: ForecastResource
    pool: str = ""
    shared: bool = False


class Amount(Struct, frozen=True):
    """``limit`` excludes the ``spare`` capacity for a node failure.

    Only a pool has ``used``, and its limit ``used_limit``.
    """

    allocated: int
    limit: int
    spare: int = 0
    used: int | None = None
    used_limit: int | None = None


class DemandHistory(Struct, frozen=True):
    """The days of a subject in the ledger."""

    allocated: Series
    used: Series


def group_of(labels: Mapping[str, str], by: str) -> str:
    """Return the group of a node by one of its labels; without ``by`` all are in one."""
    if not by:
        return ""
    return f"{by}={labels[by]}" if by in labels else f"without {by}"


def amounts_of(
    capacity: Room,
    by: str,
    *,
    keeps_spare: bool = False,
    pool_limits: Mapping[str, PoolLimits] | None = None,
) -> dict[Subject, Amount]:
    """Return the amounts of each group, as if it were a cluster. Shared pools are in no group.

    A node that is away counts: an outage is no reason to buy another.
    """
    groups: dict[str, list[NodeCapacity]] = defaultdict(list)
    pools: dict[tuple[str, str, bool], list[PoolRoom]] = defaultdict(list)
    for node in capacity:
        group = group_of(node.labels, by)
        groups[group].append(node)
        for name, pool in node.pools.items():
            pools["" if pool.shared else group, name, pool.shared].append(pool)
    found = dict(_of_groups(groups, keeps_spare))
    for (group, name, shared), parts in pools.items():
        total = max if shared else sum
        limits = (pool_limits or {}).get(name, DEFAULT_LIMITS)
        sizes = [part.capacity_gib for part in parts]
        found[Subject(group, ForecastResource.POOL, name, shared)] = Amount(
            allocated=sum(part.promised_gib for part in parts),
            limit=int(total(sizes) * limits.overcommit),
            used_limit=total([round(size - limits.keep_free_gib(size)) for size in sizes]),
            used=total([part.used_gib for part in parts]),
        )
    # A size of 0 is one that no node has reported.
    return {subject: amount for subject, amount in found.items() if amount.limit > 0}


def _of_groups(
    groups: Mapping[str, Sequence[NodeCapacity]], keeps_spare: bool
) -> Iterator[tuple[Subject, Amount]]:
    for group, nodes in groups.items():
        memory = [(node.promised_memory_mib, node.memory_mib) for node in nodes]
        vcpus = [(node.promised_vcpus, node.vcpus) for node in nodes]
        for resource, pairs in ((ForecastResource.MEMORY, memory), (ForecastResource.VCPUS, vcpus)):
            sizes = [size for _, size in pairs if size > 0]
            # The scheduler holds no VM back for the loss of an only node.
            spare = max(sizes) if keeps_spare and len(sizes) > 1 else 0
            allocated = sum(each for each, _ in pairs)
            yield Subject(group, resource), Amount(allocated, sum(sizes) - spare, spare)


def demand_histories(
    capacities: Iterable[tuple[date, Room]], by: str, last: date, subjects: Iterable[Subject]
) -> dict[Subject, DemandHistory]:
    """Return the days of some subjects up to ``last``."""
    rows: dict[Subject, Floats] = {each: np.full((2, DAYS_READ), np.nan) for each in subjects}
    for day, capacity in capacities:
        if 0 <= (days_ago := (last - day).days) < DAYS_READ:
            for subject, amount in amounts_of(capacity, by).items():
                if subject in rows:
                    used = np.nan if amount.used is None else amount.used
                    rows[subject][:, -1 - days_ago] = amount.allocated, used
    return {
        each: DemandHistory(Series(last, row[0]), Series(last, row[1]))
        for each, row in rows.items()
    }

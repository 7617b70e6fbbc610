"""Replays the summed load of real VMs through the autoscaler, one sample at a time.

The trace is described in ``rebalance_replay.py``. A member can carry a fifth of the mean load. It
counts from its creation, and serves five minutes later, which is also the end of its warm-up. Load
beyond the ready members is lost, and the autoscaler does not see it.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import Iterator
from functools import cache

import numpy as np
from msgspec import Struct

from controlplane.features.vm_groups.autoscaler import SAMPLE_PERIOD_S, Autoscaler
from controlplane.features.vm_groups.commands.groups import MEMBERS_MAX
from controlplane.features.vm_groups.services.groups import DEFAULT_TARGET_CPU
from shared.records.vm_groups import GroupTimes, Scaling
from tests.bench.rigs.rebalance_replay import TRACE

LOADS, VMS = 3, 100
SERVED_PERCENT_MIN = 99.0
MEAN_MEMBERS = 5
BOOT_S = 300.0
_TRACE_PERIOD_S = 900.0
_IDLE_S = 7200.0


class Outcome(Struct, frozen=True):
    served_percent: float
    mean_count: float


def loads() -> Iterator[list[float]]:
    """Yield the loads of disjoint random sets of VMs, in members, for each sample."""
    with np.load(TRACE) as trace:
        use = (trace["use"] / 255.0) ** 2
    order = np.random.default_rng(0).permutation(len(use))
    for number in range(LOADS):
        load = use[order[number * VMS :][:VMS]].sum(axis=0)
        at = np.arange(0, len(load) - 1, SAMPLE_PERIOD_S / _TRACE_PERIOD_S)
        yield np.interp(at, np.arange(len(load)), load * MEAN_MEMBERS / load.mean()).tolist()


def fixed_count(load: list[float]) -> int:
    """Return the smallest number of members that serves enough of a load."""
    values = np.array(load)
    served = (np.minimum(values, count).sum() / values.sum() for count in range(MEMBERS_MAX))
    return next(count for count, share in enumerate(served) if 100 * share >= SERVED_PERCENT_MIN)


def best_target(load: list[float]) -> tuple[int, Outcome]:
    """Return the highest CPU target that serves enough, as the fixed count is the lowest."""
    outcome = cache(lambda target: replay(load, target))
    targets = range(10, 96, 5)
    too_high = bisect_left(
        targets, True, key=lambda target: outcome(target).served_percent < SERVED_PERCENT_MIN
    )
    target = targets[max(0, too_high - 1)]
    return target, outcome(target)


def replay(load: list[float], target_cpu: int) -> Outcome:
    autoscaler, scaling = Autoscaler(), Scaling(min=1, max=MEMBERS_MAX, target_cpu=target_cpu)
    ready, booting = MEAN_MEMBERS, deque[float]()
    served = paid = 0.0
    for sample, wanted in enumerate(load):
        now_s = sample * SAMPLE_PERIOD_S
        while booting and booting[0] <= now_s:
            booting.popleft()
            ready += 1
        carried, before = min(wanted, ready), ready + len(booting)
        served, paid = served + carried, paid + before
        count = autoscaler.decide(now_s, [100 * carried / ready] * ready, ready, before, scaling)
        booting.extend([now_s + BOOT_S] * (count - before))
        while booting and ready + len(booting) > count:
            booting.pop()
        ready = min(ready, count)
    return Outcome(100 * served / sum(load), paid / len(load))


def most_idle_members(busy_s: float) -> int:
    """Return how far an idle group of 2 to 20 grows if its members are ready while they boot."""
    autoscaler, scaling = Autoscaler(), Scaling(min=2, max=20, target_cpu=DEFAULT_TARGET_CPU)
    starts_s, most = [0.0] * scaling.min, 0
    for sample in range(round(_IDLE_S / SAMPLE_PERIOD_S)):
        now_s = sample * SAMPLE_PERIOD_S
        ages_s = (now_s - start_s for start_s in starts_s)
        warm = (age_s for age_s in ages_s if age_s >= GroupTimes().warm_up_s)
        percents = [100.0 if age_s < busy_s else 2.0 for age_s in warm]
        before, warming = len(starts_s), len(starts_s) - len(percents)
        count = autoscaler.decide(now_s, percents, len(percents), before, scaling, warming)
        starts_s, most = (starts_s + [now_s] * count)[:count], max(most, count)
    return most

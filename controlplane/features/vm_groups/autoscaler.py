"""Derives a VM group's count from the CPU use of its ready members. Pure.

It averages the *load*, which is the mean CPU use times the number of ready members. Unlike the CPU
use, that does not change when the group is scaled, so one rise never causes two scale-outs.

The CPU use of a member that is *warming up* is that of its own boot, and its share of the load is
unknown. So it counts as idle for a scale-out, and as busy as the others for a scale-in.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Sequence
from statistics import fmean

from shared.records.vm_groups import Scaling

SAMPLE_PERIOD_S = 15.0
MEAN_WINDOW_S = 180.0
SCALE_IN_AFTER_S = 900.0
# Samples may be missing for this long, as while a replica restarts; after that, all start over.
GAP_MAX_S = 60.0


class Autoscaler:
    """The recent load of one group; times are monotonic."""

    def __init__(self) -> None:
        self._loads: deque[tuple[float, float]] = deque()
        self._upper_loads: deque[tuple[float, float]] = deque()
        self._means: deque[tuple[float, float]] = deque()
        self._first_s = self._changed_s = 0.0
        self._count: int | None = None
        self.cpu_percent = 0.0

    def decide(
        self,
        now_s: float,
        cpu_percents: Sequence[float],
        ready: int,
        count: int,
        scaling: Scaling,
        warming: int = 0,
    ) -> int:
        """Return the new count.

        ``ready`` members have warmed up, unlike the ``warming`` ones. ``cpu_percents`` are those of
        the former that have one.
        """
        if self._count is None or count > self._count:
            self._changed_s = now_s
        self._count = count
        if not cpu_percents or 2 * len(cpu_percents) < ready:
            return count
        if not self._loads or now_s - self._loads[-1][0] > GAP_MAX_S:
            self._loads.clear()
            self._upper_loads.clear()
            self._first_s = now_s
        mean = fmean(cpu_percents)
        _append(self._loads, now_s, mean * ready, MEAN_WINDOW_S)
        _append(self._upper_loads, now_s, mean * (ready + warming), MEAN_WINDOW_S)
        if now_s - self._first_s < MEAN_WINDOW_S - SAMPLE_PERIOD_S:
            return count
        load = fmean(value for _, value in self._loads)
        upper = fmean(value for _, value in self._upper_loads)
        _append(self._means, now_s, upper, SCALE_IN_AFTER_S)
        self.cpu_percent = load / ready
        needed = math.ceil(load / scaling.target_cpu)
        if needed > count:
            # Of the ready ones, so that the next doubling waits for the members of this one.
            return max(count, min(needed, 2 * min(ready, count), scaling.max))
        if now_s - max(self._first_s, self._changed_s) < SCALE_IN_AFTER_S:
            return count
        needed = math.ceil(max(value for _, value in self._means) / scaling.target_cpu)
        return min(count, max(needed, scaling.min))


def _append(samples: deque[tuple[float, float]], now_s: float, value: float, span_s: float) -> None:
    samples.append((now_s, value))
    while samples[0][0] <= now_s - span_s:
        samples.popleft()

"""Autoscaling against a fixed count on real loads, and the event loop during a large schedule."""

from __future__ import annotations

from collections.abc import Iterator

from controlplane.features.vm_groups.services.groups import DEFAULT_TARGET_CPU
from tests.bench.result import BenchResult, at_least, at_most, figure
from tests.bench.rigs import scaling_replay
from tests.bench.rigs.schedule_stalls import schedule_stalls

HOURS_RATIO_MAX = 0.6
# By the minutes for which a new guest is busy: within the warm-up, and twice as long.
IDLE_MEMBERS_MAX = {5: 2, 10: 4}


def run() -> list[BenchResult]:
    return [*_replays(), *_idle_groups(), *schedule_stalls()]


def _idle_groups() -> Iterator[BenchResult]:
    for minutes, limit in IDLE_MEMBERS_MAX.items():
        most = scaling_replay.most_idle_members(60.0 * minutes)
        yield at_most(f"scaling.idle_with_boots_of_{minutes}_min", most, "members", limit)


def _replays() -> Iterator[BenchResult]:
    for number, load in enumerate(scaling_replay.loads(), start=1):
        name, served_min = f"scaling.load_{number}", scaling_replay.SERVED_PERCENT_MIN
        target, outcome = scaling_replay.best_target(load)
        fixed = scaling_replay.fixed_count(load)
        ratio, usual = outcome.mean_count / fixed, scaling_replay.replay(load, DEFAULT_TARGET_CPU)
        yield figure(f"{name}.target_cpu", target, "%")
        yield at_least(f"{name}.served", outcome.served_percent, "%", served_min, "of the load")
        yield at_most(f"{name}.vm_hours", ratio, "x a fixed count", HOURS_RATIO_MAX)
        yield figure(f"{name}.default_target.served", usual.served_percent, "%")
        yield figure(f"{name}.default_target.vm_hours", usual.mean_count / fixed, "x a fixed count")

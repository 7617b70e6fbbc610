"""Tests the counts that the autoscaler chooses, and the peaks that are found in them."""

from __future__ import annotations

from datetime import UTC, datetime, time, timedelta
from zoneinfo import ZoneInfo

import pytest

from controlplane.features.vm_groups.autoscaler import SAMPLE_PERIOD_S, Autoscaler
from controlplane.features.vm_groups.peaks import Peak, regular_peak
from shared.records.vm_groups import Scaling

BERLIN = ZoneInfo("Europe/Berlin")
MONDAY = datetime(2026, 3, 9, tzinfo=BERLIN)


class Group:
    def __init__(self, count: int) -> None:
        self.count, self.now_s, self._autoscaler = count, 0.0, Autoscaler()

    def run(self, minutes: float, *percents: float, ready: int = 0, warming: int = 0) -> int:
        for _ in range(round(60 * minutes / SAMPLE_PERIOD_S)):
            self.now_s += SAMPLE_PERIOD_S
            self.count = self._autoscaler.decide(
                self.now_s,
                percents,
                ready or len(percents),
                self.count,
                Scaling(min=2, max=10, target_cpu=30),
                warming,
            )
        return self.count


def test_scale_out_needs_three_minutes_and_doubles_only_ready_members() -> None:
    group = Group(2)
    assert group.run(2.5, 100, 100) == 2
    assert group.run(10, 100, 100) == 4
    assert group.run(3, *[100] * 4) == 8
    assert group.run(3, *[100] * 8) == 10


def test_new_members_that_share_the_load_cause_no_second_scale_out() -> None:
    group = Group(2)
    assert group.run(3, 45, 45) == 3
    assert group.run(30, 30, 30, 30) == 3


def test_members_that_warm_up_cause_neither_a_scale_out_nor_a_scale_in() -> None:
    group = Group(2)
    assert group.run(3, 45, 45) == 3
    assert group.run(10, 45, 45, warming=1) == 3
    # As in a long update, in which half of the members are always new.
    assert Group(4).run(60, 30, 30, warming=2) == 4
    assert Group(4).run(60, warming=4) == 4


def test_scale_in_waits_for_fifteen_quiet_minutes_and_never_delays_a_scale_out() -> None:
    group = Group(4)
    group.run(10, 30, 30, 30, 30)
    assert group.run(14, 1, 1, 1, 1) == 4
    assert group.run(4, 1, 1, 1, 1) == 2
    assert group.run(1.5, 100, 100) == 4


@pytest.mark.parametrize("known", [(), (0,), (100,)])
def test_count_stays_without_the_metrics_of_half_the_members(known: tuple[float, ...]) -> None:
    assert Group(4).run(60, *known, ready=4) == 4


def test_gap_in_the_metrics_and_a_raised_count_restart_the_wait_to_scale_in() -> None:
    group = Group(4)
    group.run(14, 1, 1, 1, 1)
    group.run(5, ready=4)
    assert group.run(14, 1, 1, 1, 1) == 4
    group.count = 6
    assert group.run(14, *[1] * 6) == 6


def counts(days: range, hour_of_day) -> list[tuple[datetime, int]]:
    changes = [(MONDAY - timedelta(days=1), 2)]
    for day in days:
        if (hour := hour_of_day(day)) is not None:
            start = MONDAY + timedelta(days=day, hours=hour, minutes=5)
            changes += [(start, 6), (start + timedelta(minutes=110), 2)]
    return [(at.astimezone(UTC), count) for at, count in changes]


def test_peak_on_workdays_is_found_in_local_time_across_a_change_of_the_clocks() -> None:
    changes = counts(range(28), lambda day: 8 if day % 7 < 5 else None)
    assert regular_peak(changes, MONDAY + timedelta(days=28), BERLIN) == Peak(
        start=time(7, 45), end=time(10), count=6, is_on_workdays=True
    )


@pytest.mark.parametrize(("days", "hour_of_day"), [(10, lambda _: 8), (28, lambda day: day % 20)])
def test_short_history_and_irregular_peaks_suggest_nothing(days: int, hour_of_day) -> None:
    changes = counts(range(days), hour_of_day)
    assert regular_peak(changes, MONDAY + timedelta(days=days), BERLIN) is None

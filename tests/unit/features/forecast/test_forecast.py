"""Tests the pure parts of forecasts: amounts, futures, steady dates and their accuracy."""

from __future__ import annotations

from datetime import date
from itertools import pairwise

import numpy as np
import pytest

from controlplane.features.forecast.amounts import (
    Amount,
    DemandHistory,
    ForecastResource,
    Subject,
    amounts_of,
)
from controlplane.features.forecast.cpu_use import QUARTERS, NodeUse, cpu_use_of
from controlplane.features.forecast.outlook import Step, outlook_of, simulated_dates, steady_dates
from controlplane.features.forecast.simulation import Series, accuracy_of, simulate_paths
from shared.parts.pools import PoolLimits
from shared.records.ledger import ONE_DAY, NodeCapacity, PoolRoom

LAST = date(2026, 10, 31)
MEMORY, POOL = ForecastResource.MEMORY, ForecastResource.POOL


def line(days: int, end: float, a_day: float, noise: float = 0.0) -> Series:
    steps = np.random.default_rng(1).normal(a_day, noise, days).cumsum()
    return Series(LAST, steps - steps[-1] + end)


def without_use(series: Series) -> DemandHistory:
    return DemandHistory(series, Series(LAST, np.full(len(series.values), np.nan)))


def node(name: str, memory_mib: int, **labels: str) -> NodeCapacity:
    pools = {
        "san": PoolRoom(capacity_gib=1000, used_gib=300, promised_gib=100, shared=True),
        "ssd": PoolRoom(capacity_gib=200, used_gib=30, promised_gib=50),
        "silent": PoolRoom(capacity_gib=0, used_gib=0, promised_gib=0),
    }
    sizes = {"memory_mib": memory_mib, "promised_memory_mib": 10}
    return NodeCapacity(id=name, name=name, labels=labels, pools=pools, **sizes)


ROOM = (node("n1", 100, rack="a"), node("n2", 300, rack="a"), node("n3", 50))


def test_shared_pool_counts_once_and_local_pools_add_up() -> None:
    assert amounts_of(ROOM, "") == {
        Subject("", MEMORY): Amount(30, 450),
        Subject("", POOL, "san", shared=True): Amount(300, 1000, used=300, used_limit=1000),
        Subject("", POOL, "ssd"): Amount(150, 600, used=90, used_limit=600),
    }


def test_each_group_keeps_its_largest_node_spare_unless_it_is_the_only_one() -> None:
    assert amounts_of(ROOM, "rack", keeps_spare=True) == {
        Subject("rack=a", MEMORY): Amount(20, 100, spare=300),
        Subject("without rack", MEMORY): Amount(10, 50),
        Subject("", POOL, "san", shared=True): Amount(300, 1000, used=300, used_limit=1000),
        Subject("rack=a", POOL, "ssd"): Amount(100, 400, used=60, used_limit=400),
        Subject("without rack", POOL, "ssd"): Amount(50, 200, used=30, used_limit=200),
    }


@pytest.mark.parametrize(("days", "horizon"), [(27, 0), (28, 14), (101, 50), (700, 182)])
def test_forecast_looks_half_of_the_ledger_and_half_a_year_ahead(days: int, horizon: int) -> None:
    outlook = outlook_of(without_use(line(days, 1000, 1)), 10_000, Step())

    reach = [(each.day - LAST).days for each in outlook.ahead]
    assert (outlook.series.horizon_days, max(reach, default=0)) == (horizon, horizon)


def test_steady_growth_is_full_as_its_trend_and_half_of_it_say() -> None:
    earliest, probable = simulated_dates(line(400, 1000, 2), 1100, Step())

    # One future in ten grows by 1.3 times the trend or more, and one in two by half of it.
    assert 36 <= (earliest - LAST).days <= 41
    assert 85 <= (probable - LAST).days <= 120


def test_date_seeds_the_futures() -> None:
    series = line(400, 1000, 1, noise=5)
    same, other = (Series(day, series.values.copy()) for day in (LAST, LAST + ONE_DAY))

    assert (simulate_paths(series, 30) == simulate_paths(same, 30)).all()
    assert (simulate_paths(series, 30) != simulate_paths(other, 30)).any()


def test_date_that_moves_by_less_than_a_week_stays() -> None:
    series = line(120, 1000, 2, noise=2)
    days = [series.before(days_ago) for days_ago in range(11, -1, -1)]

    drawn = [simulated_dates(each, 1080, Step())[0] for each in days]
    shown = [steady_dates(each, 1080, Step())[0] for each in days]

    assert any(0 < abs((b - a).days) < 7 for a, b in pairwise(drawn))
    assert all(a == b or abs((b - a).days) >= 7 for a, b in pairwise(shown))
    assert all(abs((a - b).days) < 7 for a, b in zip(drawn, shown, strict=True))


def test_no_date_is_shown_beyond_the_horizon() -> None:
    series, late = line(60, 1000, 0), Step(LAST + 33 * ONE_DAY, 500)

    assert simulated_dates(series, 1100, late) == (late.on, late.on)
    assert steady_dates(series, 1100, late) == (None, None)


def test_days_without_figures_are_bridged_and_do_not_count() -> None:
    series = line(100, 1000, 2)
    series.values[:10] = series.values[40:70] = np.nan

    assert (series.known_days, series.horizon_days) == (60, 30)
    assert series.last_year() == pytest.approx(line(90, 1000, 2).values)


def test_pool_is_full_by_use_if_that_comes_first() -> None:
    promised = line(60, 900, 0)

    by_use = outlook_of(DemandHistory(promised, line(60, 800, 10)), 1000, Step())
    by_promise = outlook_of(
        DemandHistory(promised, line(60, 800, 0)), 1000, Step(LAST + ONE_DAY, 100)
    )

    assert by_use.is_of_use
    assert by_use.earliest is not None
    assert (by_promise.is_of_use, by_promise.probable) == (False, LAST + ONE_DAY)


def test_accuracy_is_that_of_forecasts_that_knew_only_their_past() -> None:
    series = line(150, 100, 0)
    series.values[-7:] = 200

    (tried,) = accuracy_of(series)

    # Of nine Sundays, only the last one's 30 days end in the jump.
    assert (tried.days_ahead, tried.count, tried.in_range_percent) == (30, 9, 88.9)
    assert tried.off_percent == tried.unchanged_off_percent == 10.0


def test_middle_of_steady_growth_is_half_as_far_off_as_no_change() -> None:
    found = list(accuracy_of(line(731, 2000, 2)))

    assert [each.days_ahead for each in found] == [30, 90, 180]
    for each in found:
        assert each.off_percent == pytest.approx(each.unchanged_off_percent / 2, rel=0.1)


def test_busiest_quarter_hours_are_of_different_days_with_enough_figures() -> None:
    small, large = np.full(QUARTERS, 0.2), np.full(QUARTERS, 0.8)
    large[[10, 11, 100, 200, 300]] = 7.8, 6.8, 5.8, 4.8, np.nan
    small[300] = 2

    use = cpu_use_of("", 2, [NodeUse(2, small), NodeUse(8, large)], first=0)

    assert [(each.at.day, each.percent) for each in use.busiest] == [(1, 80), (2, 60), (3, 50)]
    assert (use.hours, use.mean_percent) == (671.75, 10.1)


def test_overcommitted_pool_has_separate_limits_for_allocation_and_use() -> None:
    limits = {"ssd": PoolLimits(overcommit=3, keep_free_percent=10)}
    amount = amounts_of(ROOM, "", pool_limits=limits)[Subject("", POOL, "ssd")]
    history = DemandHistory(line(60, 900, 0), line(60, 500, 5))

    outlook = outlook_of(history, amount.limit, Step(), amount.used_limit)

    assert (amount.limit, amount.used_limit) == (1800, 540)
    assert outlook.is_of_use
    assert outlook.probable is not None

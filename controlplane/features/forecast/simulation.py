"""Draws possible futures of a daily series, and tries them on its own past.

The weeks of the last year come again in another order, on a trend that may change. On twelve years
of a real fleet, no library did better (``./dev bench forecast``).
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import date

import numpy as np
import numpy.typing as npt
from msgspec import Struct

from shared.records.ledger import ONE_DAY

Floats = npt.NDArray[np.float64]

WEEK = 7
YEAR = 365
HALF_YEAR = 182
# Fewer than four weeks do not show how weeks vary.
DAYS_MIN = 4 * WEEK
PATHS = 400
# The trend goes on by a random part of it. With all of it, the range holds the truth after half a
# year in 57 % of cases instead of 75 %.
TREND_PARTS = (-0.5, 1.5)
# The lower end of the 80 % range, its middle and its upper end.
RANGE = (0.1, 0.5, 0.9)
TRIED_DAYS_AHEAD = (30, 90, 180)


class Series(Struct, frozen=True):
    """A value for each day up to ``last``; NaN on days without figures."""

    last: date
    values: Floats

    @property
    def known_days(self) -> int:
        return int(np.isfinite(self.values).sum())

    @property
    def horizon_days(self) -> int:
        """The forecast horizon: half of the days with data, and at most half a year."""
        known = self.known_days
        return 0 if known < DAYS_MIN else min(known // 2, HALF_YEAR)

    def before(self, days: int) -> Series:
        """Return the series as it was so many days earlier."""
        return Series(self.last - days * ONE_DAY, self.values[: max(len(self.values) - days, 0)])

    def last_year(self) -> Floats:
        """Return up to a year from the first figure on, with a line across days without any."""
        known = np.flatnonzero(np.isfinite(self.values))
        days = np.arange(max(int(known[0]), len(self.values) - YEAR - 1), len(self.values))
        return np.interp(days, known, self.values[known])


def simulate_paths(series: Series, days: int) -> Floats:
    """Return a row for each future, and a column for each day after the series.

    The date seeds the random numbers, so all replicas draw the same futures.
    """
    history, rng = series.last_year(), np.random.default_rng(series.last.toordinal())
    changes = np.diff(history)
    trend = changes.mean()
    trends = trend * rng.uniform(*TREND_PARTS, (PATHS, 1))
    weeks = np.lib.stride_tricks.sliding_window_view(changes - trend, WEEK)
    drawn = rng.integers(0, len(weeks), (-(-days // WEEK), PATHS)).T
    steps = weeks[drawn].reshape(PATHS, -1)[:, :days] + trends
    paths: Floats = np.maximum(history[-1] + np.cumsum(steps, axis=1), 0.0)
    return paths


class Trial(Struct, frozen=True, kw_only=True):
    """An earlier day's forecast beside the truth; ``start`` is the value of that day."""

    days_ahead: int
    start: float
    low: float
    middle: float
    high: float
    truth: float

    @property
    def is_in_range(self) -> bool:
        # Sums of many changes are not exact.
        return self.low - 1e-6 <= self.truth <= self.high + 1e-6


def try_forecast(series: Series, days_ago: int) -> Iterator[Trial]:
    """Yield how the forecast of an earlier day compares with actual values, up to its horizon."""
    then = series.before(days_ago)
    reach = min(then.horizon_days, days_ago)
    truths = {
        days: float(truth)
        for days in TRIED_DAYS_AHEAD
        if days <= reach and np.isfinite(truth := series.values[days - days_ago - 1])
    }
    if not truths or np.isnan(start := float(then.values[-1])):
        return
    paths = simulate_paths(then, max(truths))
    ranges = np.quantile(paths[:, [days - 1 for days in truths]], RANGE, axis=0).T.tolist()
    for (days, truth), (low, middle, high) in zip(truths.items(), ranges, strict=True):
        yield Trial(days_ahead=days, start=start, low=low, middle=middle, high=high, truth=truth)


class Accuracy(Struct, frozen=True, kw_only=True):
    """The accuracy of ``count`` forecasts of the last year, at a given number of days ahead.

    ``off_percent`` is the error of their median, and ``unchanged_off_percent`` the error of
    assuming no change. ``in_range_percent`` of the actual values were within the range; the goal is
    80.
    """

    days_ahead: int
    count: int
    off_percent: float
    unchanged_off_percent: float
    in_range_percent: float


def accuracy_of(series: Series) -> Iterator[Accuracy]:
    """Yield how good the forecasts of the last year's Sundays were."""
    sundays = range(series.last.toordinal() % WEEK, YEAR, WEEK)
    trials = [trial for days_ago in sundays for trial in try_forecast(series, days_ago)]
    for days in TRIED_DAYS_AHEAD:
        tried = [trial for trial in trials if trial.days_ahead == days]
        if size := sum(trial.truth for trial in tried):
            yield Accuracy(
                days_ahead=days,
                count=len(tried),
                off_percent=_percent(sum(abs(t.middle - t.truth) for t in tried), size),
                unchanged_off_percent=_percent(sum(abs(t.start - t.truth) for t in tried), size),
                in_range_percent=_percent(sum(t.is_in_range for t in tried), len(tried)),
            )


def _percent(part: float, whole: float) -> float:
    return round(100 * part / whole, 1)

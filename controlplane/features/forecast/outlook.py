"""Finds the dates on which a series will reach its limit, and keeps them steady."""

from __future__ import annotations

from datetime import date

import numpy as np
from msgspec import Struct

from controlplane.features.forecast.amounts import DemandHistory
from controlplane.features.forecast.simulation import (
    DAYS_MIN,
    HALF_YEAR,
    PATHS,
    RANGE,
    WEEK,
    Accuracy,
    Floats,
    Series,
    accuracy_of,
    simulate_paths,
)
from shared.records.ledger import ONE_DAY

# Earlier dates are worked out again, from a day that changes only once in so many: between one and
# two quarters ago.
REPLAY_DAYS = 91
# Growth below this part of the limit in about a quarter is the usual coming and going.
GROWTH_PART_MIN = 0.01
# Of the futures in the order in which they are full: the last of the first tenth, and of the half.
_EARLIEST, _PROBABLE = PATHS // 10 - 1, PATHS // 2 - 1

# The earliest date and the probable one; None: beyond the forecast horizon.
Dates = tuple[date | None, date | None]


class Step(Struct, frozen=True):
    """An amount that is planned to come on top, from a day on."""

    on: date = date.min
    amount: int = 0


class RangePoint(Struct, frozen=True, kw_only=True):
    """The 80 % prediction interval for this day, from ``low`` to ``high``."""

    day: date
    low: int
    middle: int
    high: int


class Outlook(Struct, frozen=True, kw_only=True):
    """The forecast of a series; ``is_of_use``: the series is what is used of a pool."""

    series: Series
    is_of_use: bool = False
    earliest: date | None = None
    probable: date | None = None
    grows: bool = False
    ahead: tuple[RangePoint, ...] = ()
    accuracy: tuple[Accuracy, ...] = ()


def outlook_of(
    history: DemandHistory, limit: int, step: Step, used_limit: int | None = None
) -> Outlook:
    """Return the forecast of allocation, or that of usage if usage reaches its limit first."""
    series, is_of_use = history.allocated, False
    if not series.horizon_days:
        return Outlook(series=series)
    dates = steady_dates(series, limit, step)
    if history.used.horizon_days:
        # New disks are thin-provisioned: much is allocated and little is used.
        used_limit = used_limit or limit
        by_use = steady_dates(history.used, used_limit, Step())
        if _urgency(history.used, by_use, used_limit) < _urgency(series, dates, limit):
            series, dates, step, is_of_use = history.used, by_use, Step(), True
            limit = used_limit
    return Outlook(
        series=series,
        is_of_use=is_of_use,
        earliest=dates[0],
        probable=dates[1],
        grows=_grows(series, limit),
        ahead=_range_ahead(series, step),
        accuracy=tuple(accuracy_of(series)),
    )


def _urgency(series: Series, dates: Dates, limit: int) -> tuple[date, date, float]:
    return dates[0] or date.max, dates[1] or date.max, -series.last_year()[-1] / limit


def steady_dates(series: Series, limit: int, step: Step) -> Dates:
    """Return the dates of a series; one that has moved by less than a week stays as it was.

    No forecast is stored, so those of earlier days are made again, back to one without dates.
    """
    drawn: list[tuple[Series, Dates]] = []
    for days_ago in range(REPLAY_DAYS + series.last.toordinal() % REPLAY_DAYS + 1):
        then = series.before(days_ago)
        if not then.horizon_days or (dates := simulated_dates(then, limit, step)) == (None, None):
            break
        drawn.append((then, dates))
    earliest = probable = None
    for then, dates in reversed(drawn):
        earliest, probable = _held(earliest, dates[0], then), _held(probable, dates[1], then)
    if probable is not None:
        earliest = min(earliest or probable, probable)
    return earliest, probable


def _held(before: date | None, drawn: date | None, then: Series) -> date | None:
    if drawn is None:
        return None
    if before is not None and before > then.last and abs((drawn - before).days) < WEEK:
        return before
    return drawn if (drawn - then.last).days <= then.horizon_days else None


def simulated_dates(series: Series, limit: int, step: Step) -> Dates:
    """Return the dates of one day's futures.

    The simulations run a week past the horizon, so that a date near it does not flap.
    """
    days = series.horizon_days + WEEK
    is_full = _paths_with(series, days, step) >= limit
    first = np.sort(np.where(is_full.any(axis=1), is_full.argmax(axis=1), days))
    earliest, probable = (
        series.last + (day + 1) * ONE_DAY if day < days else None
        for day in first[[_EARLIEST, _PROBABLE]].tolist()
    )
    return earliest, probable


def _paths_with(series: Series, days: int, step: Step) -> Floats:
    paths = simulate_paths(series, days)
    paths[:, max((step.on - series.last).days - 1, 0) :] += step.amount
    return paths


def _range_ahead(series: Series, step: Step) -> tuple[RangePoint, ...]:
    horizon = series.horizon_days
    columns = [*range(0, horizon - 1, WEEK), horizon - 1]
    ranges = np.quantile(_paths_with(series, horizon, step)[:, columns], RANGE, axis=0)
    return tuple(
        RangePoint(day=series.last + (column + 1) * ONE_DAY, low=low, middle=middle, high=high)
        for column, (low, middle, high) in zip(
            columns, np.rint(ranges.T).astype(int).tolist(), strict=True
        )
    )


def _grows(series: Series, limit: int) -> bool:
    """Return whether the last four weeks lie above the rest of the last half year."""
    history = series.last_year()[-HALF_YEAR:]
    recent = min(DAYS_MIN, len(history) // 2)
    return bool(history[-recent:].mean() - history[:-recent].mean() >= GROWTH_PART_MIN * limit)

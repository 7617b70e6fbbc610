"""Finds a regular daily peak in the past counts of an autoscaled group. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime, time, timedelta, tzinfo
from itertools import groupby
from statistics import median, median_low

from msgspec import Struct

SLOT = timedelta(minutes=15)
SLOTS = timedelta(days=1) // SLOT
DAYS_MIN, DAYS_MAX = 14, 28
# A peak has this many times the day's usual count, on this share of the days.
PEAK_FACTOR = 1.5
DAYS_SHARE = 0.8
WORKDAYS = 5


class Peak(Struct, frozen=True, kw_only=True):
    """``start`` is one slot before the group used to scale out, so that the members are ready."""

    start: time
    end: time
    count: int
    is_on_workdays: bool


def regular_peak(
    changes: Sequence[tuple[datetime, int]], now: datetime, zone: tzinfo
) -> Peak | None:
    """Return the longest peak that most days had, from the group's counts, oldest first."""
    if not changes:
        return None
    today = now.astimezone(zone).date()
    first = changes[0][0].astimezone(zone).date() + timedelta(days=1)
    dates = [today - timedelta(days=back) for back in range(DAYS_MAX, 0, -1)]
    days = {
        day: _counts(changes, datetime.combine(day, time(), zone)) for day in dates if day >= first
    }
    if len(days) < DAYS_MIN:
        return None
    workdays = [counts for day, counts in days.items() if day.weekday() < WORKDAYS]
    return _peak(list(days.values()), is_on_workdays=False) or _peak(workdays, is_on_workdays=True)


def _counts(changes: Sequence[tuple[datetime, int]], midnight: datetime) -> list[int]:
    """Return the highest count in each slot of a day."""
    counts, position = [], 0
    for slot in range(SLOTS):
        start = midnight + slot * SLOT
        while position + 1 < len(changes) and changes[position + 1][0] <= start:
            position += 1
        highest, ahead = changes[position][1], position + 1
        while ahead < len(changes) and changes[ahead][0] < start + SLOT:
            highest, ahead = max(highest, changes[ahead][1]), ahead + 1
        counts.append(highest)
    return counts


def _peak(days: Sequence[list[int]], *, is_on_workdays: bool) -> Peak | None:
    limits = [PEAK_FACTOR * median(counts) for counts in days]

    def is_high(slot: int) -> bool:
        high = sum(counts[slot] >= limit for counts, limit in zip(days, limits, strict=True))
        return high >= DAYS_SHARE * len(days)

    runs = [list(slots) for high, slots in groupby(range(SLOTS), is_high) if high]
    if not runs:
        return None
    slots = max(runs, key=len)
    return Peak(
        start=_time_of(slots[0] - 1),
        end=_time_of(slots[-1] + 1),
        count=median_low(max(counts[slot] for slot in slots) for counts in days),
        is_on_workdays=is_on_workdays,
    )


def _time_of(slot: int) -> time:
    return time(*divmod(slot % SLOTS * SLOT.seconds // 60, 60))

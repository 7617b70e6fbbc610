"""Computes the times of a schedule. Pure.

A time of day that daylight saving skips comes at the moment of the change, and one that it repeats
counts the first time. A shutdown or the end of a peak belongs to the day of its start.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, date, datetime, time, timedelta, tzinfo

from msgspec import Struct

from shared.parts.schedules import Weekday, known_zone
from shared.records.vm_schedules import ScheduledAction, VmSchedule

# Times are searched this far from now, so that a whole year can be excepted.
HORIZON_DAYS = 400
_DAY, _MINUTE = timedelta(days=1), timedelta(minutes=1)
_WEEKDAYS = tuple(Weekday)


class Time(Struct, frozen=True):
    at: datetime
    action: ScheduledAction


def last_time(schedule: VmSchedule, now: datetime) -> Time | None:
    """Return the latest time that has come."""
    times = (due for day in _days(schedule, now, -1) for due in reversed(day))
    return next((due for due in times if due.at <= now), None)


def next_times(schedule: VmSchedule, now: datetime) -> Iterator[Time]:
    """Yield the coming times in order; none if this machine does not know the time zone."""
    return (due for day in _days(schedule, now, 1) for due in day if due.at > now)


def skipped_time(before: VmSchedule, changed: VmSchedule, now: datetime) -> Time | None:
    """Return a start or shutdown that a change has moved into the past, where it never comes."""
    had, due = last_time(before, now), last_time(changed, now)
    if due is None or not changed.is_for_power:
        return None
    if had is None:
        return due
    zone = known_zone(changed.timezone)
    is_same_day = had.at.astimezone(zone).date() == due.at.astimezone(zone).date()
    return None if due.at <= had.at or (is_same_day and had.action is due.action) else due


def _days(schedule: VmSchedule, now: datetime, direction: int) -> Iterator[list[Time]]:
    """Yield the times of each day on which the schedule acts, forwards or backwards from now."""
    zone = known_zone(schedule.timezone)
    if zone is None:
        return
    today = now.astimezone(zone).date()
    ranges = [(text[:10], text[-10:]) for text in schedule.except_dates]
    for offset in range(-1, HORIZON_DAYS):
        day = today + direction * offset * _DAY
        if schedule.days and _WEEKDAYS[day.weekday()] not in schedule.days:
            continue
        text = day.isoformat()
        if not any(first <= text <= last for first, last in ranges):
            yield list(_times_on(schedule, day, zone))


def _times_on(schedule: VmSchedule, day: date, zone: tzinfo) -> Iterator[Time]:
    if schedule.every_s is not None:
        every = timedelta(seconds=schedule.every_s)
        at, midnight = _moment(day, "00:00", zone), _moment(day + _DAY, "00:00", zone)
        # A day of 25 hours has 25 hourly snapshots, but one daily snapshot.
        while at + every / 2 <= midnight:
            yield Time(at, ScheduledAction.SNAPSHOT)
            at += every
        return
    begin, end = schedule.start or schedule.peak_from, schedule.shutdown or schedule.peak_to
    is_peak = schedule.vm_group is not None
    if begin is not None:
        action = ScheduledAction.BEGIN_PEAK if is_peak else ScheduledAction.START
        yield Time(_moment(day, begin, zone), action)
    if end is not None:
        action = ScheduledAction.END_PEAK if is_peak else ScheduledAction.SHUTDOWN
        yield Time(_moment(day + _DAY if end < (begin or "") else day, end, zone), action)


def _moment(day: date, text: str, zone: tzinfo) -> datetime:
    """Return a local time in UTC. Moving a skipped one by an hour could pass the opposite time."""
    local = datetime.combine(day, time.fromisoformat(text), zone)
    while local.astimezone(UTC).astimezone(zone) != local:
        local += _MINUTE
    return local.astimezone(UTC)

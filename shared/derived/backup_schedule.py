"""Computes when backup plans and nightly rebalancings are due. Pure.

Times of day are those of the plan's time zone. One that a change of the clocks skips comes an hour
later; one that comes twice counts the first time.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterator
from datetime import UTC, datetime, time, timedelta, tzinfo

from shared.parts.schedules import Schedule, Weekday, known_zone

_DAYS = tuple(day for day in Weekday if day is not Weekday.UNKNOWN)
# A schedule comes at least once a week.
_SPAN_DAYS = 8
# So many VMs begin within a minute; a large plan takes at most half of its window, so that late
# ones and further tries fit into the rest.
VMS_PER_MINUTE = 1


def last_due(schedule: Schedule, now: datetime) -> datetime | None:
    """Return the latest time of a schedule that has come; None if it never comes."""
    return max((at for at in _times(schedule, now) if at <= now), default=None)


def next_due(schedule: Schedule, now: datetime) -> datetime | None:
    """Return the next time of a schedule; None if it never comes."""
    return min((at for at in _times(schedule, now) if at > now), default=None)


def begins_after(schedule: Schedule, vm_id: str, vms: int) -> timedelta:
    """Return how long after the plan's time a VM's backup begins, so that not all ``vms`` begin at
    once.
    """
    spread = min(timedelta(minutes=vms / VMS_PER_MINUTE), window(schedule) / 2)
    return spread * (zlib.crc32(vm_id.encode()) / 2**32)


def window(schedule: Schedule) -> timedelta:
    """Return within which time after the plan's time backups begin."""
    return timedelta(minutes=schedule.window_min)


def zone_of(name: str) -> tzinfo:
    """Return a time zone; UTC if nobody knows it, which is a finding."""
    return known_zone(name) or UTC


def _times(schedule: Schedule, now: datetime) -> Iterator[datetime]:
    zone = zone_of(schedule.timezone)
    today = now.astimezone(zone).date()
    for offset in range(-_SPAN_DAYS, _SPAN_DAYS + 1):
        day = today + timedelta(days=offset)
        if schedule.days and _DAYS[day.weekday()] not in schedule.days:
            continue
        for text in schedule.at:
            at = datetime.combine(day, time.fromisoformat(text), zone)
            yield at.astimezone(UTC)

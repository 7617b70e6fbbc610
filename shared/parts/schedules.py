"""Defines when work is due that comes again, such as backups."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import tzinfo
from typing import Annotated

from msgspec import Meta, Struct

from shared.errors import FieldError
from shared.text.open_enum import OpenEnum

TimeOfDay = Annotated[
    str, Meta(pattern=r"^([01][0-9]|2[0-3]):[0-5][0-9]$", description="a time such as 02:30")
]
TimesOfDay = Annotated[tuple[TimeOfDay, ...], Meta(min_length=1, max_length=48)]
TimeZone = Annotated[str, Meta(max_length=64)]
WindowMin = Annotated[int, Meta(ge=10, le=1440)]


class Weekday(OpenEnum):
    MONDAY = "monday"
    TUESDAY = "tuesday"
    WEDNESDAY = "wednesday"
    THURSDAY = "thursday"
    FRIDAY = "friday"
    SATURDAY = "saturday"
    SUNDAY = "sunday"
    UNKNOWN = "unknown"


Weekdays = Annotated[tuple[Weekday, ...], Meta(max_length=7)]


class Schedule(Struct, frozen=True, kw_only=True, gc=False):
    """``at``: the times of day, on ``days``, by default every day, in ``timezone``.

    Work that has not begun ``window_min`` minutes after its time waits for the next one.
    """

    at: TimesOfDay = ("01:00",)
    days: Weekdays = ()
    timezone: TimeZone = "UTC"
    window_min: WindowMin = 300


def known_zone(name: str) -> tzinfo | None:
    """Return a time zone, of this machine or of the package tzdata."""
    from zoneinfo import ZoneInfo, ZoneInfoNotFoundError  # agents load schedules, but no zones

    try:
        return ZoneInfo(name)
    # A folder of time zones, such as Europe, is an OSError.
    except (ZoneInfoNotFoundError, ValueError, OSError):
        return None


def schedule_faults(schedule: Schedule, pointer: str) -> Iterator[FieldError]:
    """Yield what is wrong with the schedule at ``pointer`` beyond its types."""
    zone = schedule.timezone
    if known_zone(zone) is None:
        message = f"there is no time zone {zone!r}: use a name such as Europe/Berlin, or UTC"
        yield FieldError(f"{pointer}/timezone", "not_found", message)
    yield from _repeated(f"{pointer}/at", schedule.at)
    yield from _repeated(f"{pointer}/days", schedule.days)


def _repeated(pointer: str, values: Sequence[str]) -> Iterator[FieldError]:
    for index, value in enumerate(values):
        if value in values[:index]:
            yield FieldError(f"{pointer}/{index}", "duplicate", f"{value} is given twice")

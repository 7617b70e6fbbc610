"""Defines when work is due that comes again, such as backups."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from shared.open_enum import OpenEnum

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

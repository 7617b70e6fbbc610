"""Finds what is wrong with a schedule beyond the types of its fields."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import date, datetime

from controlplane.features.schedules.commands.times import next_times
from shared.errors import FieldError
from shared.parts.schedules import Schedule, Weekday, schedule_faults
from shared.records.vm_schedules import VmSchedule

EVERY_MIN_S = 300
_DAY_S = 86400
# By kind of schedule: its fields, each with the remedy if it is required and missing.
_LABELS = {"labels": "select the VMs, as with env=dev"}
_FIELDS = {
    "power": {**_LABELS, "start": "", "shutdown": ""},
    "snapshot": {
        **_LABELS,
        "snapshot": "",
        "every_s": "give the interval, such as an hour",
        "keep": "give the number of snapshots to keep of each VM",
    },
    "VM group": {
        "peak_from": "give the time at which the peak begins",
        "peak_to": "give the time at which the peak ends",
        "peak_min": "give the least number of members during the peak",
    },
}


def faults_of(schedule: VmSchedule, now: datetime) -> list[FieldError]:
    calendar = Schedule(days=schedule.days, timezone=schedule.timezone)
    faults = [*_kind_faults(schedule), *_time_faults(schedule), *schedule_faults(calendar, "")]
    faults += _date_faults(schedule)
    if not faults and next(next_times(schedule, now), None) is None:
        message = "leaves no day within a year on which the schedule acts: except fewer days"
        faults.append(FieldError("/except_dates", "not_allowed", message))
    return faults


def _kind_faults(schedule: VmSchedule) -> Iterator[FieldError]:
    kind = "power" if schedule.is_for_power else "VM group" if schedule.vm_group else "snapshot"
    owners = {field: owner for owner, fields in reversed(_FIELDS.items()) for field in fields}
    for field, owner in owners.items():
        if getattr(schedule, field) and field not in _FIELDS[kind]:
            message = f"is for {owner} schedules, but this is a {kind} schedule: leave it out"
            yield FieldError(f"/{field}", "not_allowed", message)
        elif not getattr(schedule, field) and (remedy := _FIELDS[kind].get(field)):
            yield FieldError(f"/{field}", "missing", f"is required for a {kind} schedule: {remedy}")
    if schedule.is_for_power and not (schedule.start or schedule.shutdown):
        message = "is required unless the schedule starts VMs, takes snapshots or has a VM group"
        yield FieldError("/shutdown", "missing", message)


def _time_faults(schedule: VmSchedule) -> Iterator[FieldError]:
    for begin, end in (("start", "shutdown"), ("peak_from", "peak_to")):
        if (at := getattr(schedule, end)) is not None and at == getattr(schedule, begin):
            message = f"begins and ends at {at}, so nothing would happen: choose another time"
            yield FieldError(f"/{end}", "not_allowed", message)
    every_s = schedule.every_s
    if every_s is not None and (every_s < EVERY_MIN_S or every_s % 60 or _DAY_S % every_s):
        message = "must divide a day into whole minutes, at least 5: use 15m, 1h, 6h or 1d"
        yield FieldError("/every_s", "not_allowed", message)
    if Weekday.UNKNOWN in schedule.days:
        pointer = f"/days/{schedule.days.index(Weekday.UNKNOWN)}"
        yield FieldError(pointer, "not_allowed", "is no day of the week: use monday to sunday")


def _date_faults(schedule: VmSchedule) -> Iterator[FieldError]:
    for index, text in enumerate(schedule.except_dates):
        pointer = f"/except_dates/{index}"
        try:
            first, last = date.fromisoformat(text[:10]), date.fromisoformat(text[-10:])
        except ValueError:
            yield FieldError(pointer, "not_allowed", "is not in the calendar: write YEAR-MONTH-DAY")
        else:
            if first > last:
                yield FieldError(pointer, "not_allowed", "ends before it begins: swap the dates")

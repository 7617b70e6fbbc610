"""Defines the requests and views of schedules."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType

from controlplane.features.schedules.commands.schedules import LISTED_VMS_MAX
from controlplane.features.vm_groups.schemas import Limit
from shared.model import VmPhase
from shared.parts.schedules import TimeOfDay, TimeZone, Weekday, Weekdays
from shared.records.vm_schedules import ScheduledAction, ScheduleRun
from shared.text.names import Labels, Name, Reference

# A VM has at most 32 snapshots, and people need some too.
KEEP_MAX = 24
_DATE = "[0-9]{4}-[0-9]{2}-[0-9]{2}"
Dates = Annotated[
    str,
    Meta(
        pattern=rf"^{_DATE}(\.\.{_DATE})?$",
        description="a date or a range of dates, such as 2026-12-24..2027-01-01",
    ),
]


class VmSchedulePatch(Struct, frozen=True, kw_only=True):
    """A given field is replaced as a whole. Times are in ``timezone``; no ``days`` means daily.

    A ``shutdown`` before ``start``, or a ``peak_to`` before ``peak_from``, is on the next day.
    """

    labels: Labels | UnsetType = UNSET
    start: TimeOfDay | UnsetType | None = UNSET
    shutdown: TimeOfDay | UnsetType | None = UNSET
    every_s: Annotated[int, Meta(ge=1, le=86400)] | UnsetType = UNSET
    keep: Annotated[int, Meta(ge=1, le=KEEP_MAX)] | UnsetType = UNSET
    peak_from: TimeOfDay | UnsetType = UNSET
    peak_to: TimeOfDay | UnsetType = UNSET
    peak_min: Limit | UnsetType = UNSET
    days: Weekdays | UnsetType = UNSET
    timezone: TimeZone | UnsetType = UNSET
    except_dates: Annotated[tuple[Dates, ...], Meta(max_length=50)] | UnsetType = UNSET


class NewSchedule(VmSchedulePatch, frozen=True, kw_only=True):
    """A schedule shuts down and starts the VMs with ``labels``. With ``snapshot`` it takes their
    snapshots instead. With ``vm_group`` it keeps at least ``peak_min`` members during a peak.
    """

    name: Name
    snapshot: bool = False
    vm_group: Reference | None = None


class SkipOrder(Struct, frozen=True, kw_only=True):
    """``undo``: include the VMs in the next run again."""

    vms: Annotated[tuple[Reference, ...], Meta(min_length=1, max_length=LISTED_VMS_MAX)]
    undo: bool = False


class ScheduledTime(Struct, frozen=True, kw_only=True):
    """``local`` is the time in the schedule's time zone, as text."""

    at: datetime
    local: str
    action: ScheduledAction


class ScheduleView(Struct, frozen=True, kw_only=True):
    """``summary`` says in words what it does. ``skips`` are the VMs that the next run leaves out,
    and ``run`` is the last one. Only the answers to creations and changes have ``warnings``.
    """

    id: str
    name: str
    tenant: str
    created_at: datetime
    updated_at: datetime
    labels: dict[str, str]
    start: str | None
    shutdown: str | None
    snapshot: bool
    every_s: int | None
    keep: int | None
    vm_group: str | None
    vm_group_name: str | None
    peak_from: str | None
    peak_to: str | None
    peak_min: int | None
    days: tuple[Weekday, ...]
    timezone: str
    except_dates: tuple[str, ...]
    summary: str
    skips: tuple[str, ...]
    run: ScheduleRun | None
    next: tuple[ScheduledTime, ...]
    warnings: tuple[str, ...]


class ScheduleList(Struct, frozen=True, kw_only=True):
    items: tuple[ScheduleView, ...]
    next_cursor: str | None
    revision: str


class ScheduledVm(Struct, frozen=True, kw_only=True):
    """``next`` says what the schedule does with the VM at its next time, or why that waits."""

    vm: str
    vm_name: str
    phase: VmPhase
    next: str


class SchedulePlan(Struct, frozen=True, kw_only=True):
    """A schedule with its warnings, and some of its ``vm_count`` VMs: first those that it skips or
    waits for.
    """

    schedule: ScheduleView
    vm_count: int
    vms: tuple[ScheduledVm, ...]

"""Defines responses of the API; each field has a default, for servers that do not send it.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct


class ScheduleRun(Struct, frozen=True):
    action: str = ""
    at: datetime | None = None
    skipped: tuple[str, ...] = ()
    waiting: dict[str, str] = {}
    swept: bool = False
    undoes: bool = False
    missed: dict[str, int] = {}


class ScheduledTime(Struct, frozen=True):
    at: datetime | None = None
    local: str = ""
    action: str = ""


class ScheduleView(Struct, frozen=True):
    id: str = ""
    name: str = ""
    tenant: str = ""
    created_at: datetime | None = None
    updated_at: datetime | None = None
    labels: dict[str, str] = {}
    start: str | None = None
    shutdown: str | None = None
    snapshot: bool = False
    every_s: int | None = None
    keep: int | None = None
    vm_group: str | None = None
    vm_group_name: str | None = None
    peak_from: str | None = None
    peak_to: str | None = None
    peak_min: int | None = None
    days: tuple[str, ...] = ()
    timezone: str = ""
    except_dates: tuple[str, ...] = ()
    summary: str = ""
    skips: tuple[str, ...] = ()
    run: ScheduleRun | None = None
    next: tuple[ScheduledTime, ...] = ()
    warnings: tuple[str, ...] = ()


class ScheduledVm(Struct, frozen=True):
    vm: str = ""
    vm_name: str = ""
    phase: str = ""
    next: str = ""


class SchedulePlan(Struct, frozen=True):
    schedule: ScheduleView = ScheduleView()
    vm_count: int = 0
    vms: tuple[ScheduledVm, ...] = ()

"""The samples of a schedule, and of a VM's marks."""

from __future__ import annotations

from datetime import UTC, datetime

from shared.parts.schedule_marks import ScheduleMarks, SnapshotRefusal
from shared.parts.schedules import Weekday
from shared.records.vm_schedules import ScheduledAction, ScheduleRun, VmSchedule

AT = datetime(2026, 1, 2, 3, 4, 5, 678900, tzinfo=UTC)
MARKS = ScheduleMarks(
    power_at=AT,
    shut_down_in=2,
    snapshots={"schedule-1": AT},
    started=True,
    refusal=SnapshotRefusal(at=AT, why="the pool is full"),
)
VM_SCHEDULE = VmSchedule(
    id="schedule-1",
    name="office",
    tenant="tenant-1",
    created_at=AT,
    updated_at=AT,
    labels={"env": "dev"},
    start="07:00",
    shutdown="19:00",
    snapshot=True,
    every_s=3600,
    keep=24,
    vm_group="vm-group-1",
    peak_from="07:45",
    peak_to="10:00",
    peak_min=6,
    days=(Weekday.MONDAY,),
    timezone="Europe/Berlin",
    except_dates=("2026-12-24..2027-01-01",),
    skips=("vm-1",),
    after=AT,
    run=ScheduleRun(
        action=ScheduledAction.SHUTDOWN,
        at=AT,
        skipped=("vm-2",),
        waiting={"vm-3": "its node is unreachable"},
        swept=True,
        undoes=True,
        missed={"vm-3": 2},
    ),
)

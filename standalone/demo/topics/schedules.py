"""Adds office hours for the staging VM and hourly snapshots of the wiki, with their last runs."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta
from functools import partial
from typing import Any

from controlplane.features.schedules.commands.times import last_time
from shared.model import DEFAULT_TENANT
from shared.parts.schedules import Weekday
from shared.records.ledger import ONE_DAY
from shared.records.vm_schedules import VmSchedule
from standalone.demo.builder import Builder, Step

OFFICE_HOURS = {"hours": "office"}
# With three, the last start follows a shutdown at any time of day.
RUNS = 3
MARGIN = timedelta(minutes=1)
SCHEDULES: dict[str, dict[str, Any]] = {
    "office": {
        "labels": OFFICE_HOURS,
        "start": "07:00",
        "shutdown": "19:00",
        "days": tuple(Weekday)[:5],
        "timezone": "Europe/Berlin",
    },
    "hourly": {
        "labels": {"role": "wiki"},
        "snapshot": True,
        "every_s": 3600,
        "keep": 6,
        "timezone": "UTC",
    },
}


def steps(present: datetime) -> Iterator[Step]:
    """Stop the clock at each time of a schedule, so that it jumps over none of its operations."""
    for name, fields in SCHEDULES.items():
        made: dict[str, Any] = fields | dict.fromkeys(
            ("created_at", "updated_at", "after"), present
        )
        schedule, at = VmSchedule(id="", name=name, tenant=DEFAULT_TENANT, **made), present
        for _ in range(RUNS):
            due = last_time(schedule, at - MARGIN)
            assert due is not None, "it runs every week"
            at = due.at
            yield Step((present - at) / ONE_DAY, partial(_await_run, name, at))
        yield Step((present - at + MARGIN) / ONE_DAY, partial(_create, name))


async def _create(name: str, builder: Builder) -> None:
    await builder.post("/schedules", name=name, **SCHEDULES[name])


async def _await_run(name: str, at: datetime, builder: Builder) -> None:
    def is_done() -> bool:
        schedule = builder.state.named(VmSchedule, name, DEFAULT_TENANT)
        run = None if schedule is None else schedule.run
        return run is not None and run.at >= at and not run.is_open

    await builder.wait_for(f"the schedule {name}", is_done)

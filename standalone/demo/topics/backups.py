"""Adds a nightly backup plan for production VMs, and lets it run for the last few nights."""

from __future__ import annotations

import zlib
from datetime import datetime, timedelta

from shared.derived.backup_schedule import last_due
from shared.parts.schedules import Schedule
from shared.records.backups import BackupSeries
from shared.records.ledger import ONE_DAY
from standalone.demo.builder import HISTORY_DAYS, Builder, Step
from standalone.demo.topics.vms import VMS
from standalone.simulated import VAULT

NIGHTS = 3
# A plan staggers its VMs; all are due this long after its time.
ALL_DUE = timedelta(minutes=len(VMS))


def steps(present: datetime) -> tuple[Step, ...]:
    latest = last_due(Schedule(), present - 2 * ALL_DUE)
    assert latest is not None, "the default schedule is daily"
    days_ago = (present - latest - ALL_DUE) / ONE_DAY
    nights = (Step(days_ago + night, _run_plan) for night in range(NIGHTS))
    return (Step(HISTORY_DAYS, _create_target), Step(days_ago + NIGHTS - 1, _create_plan), *nights)


async def _create_target(builder: Builder) -> None:
    await builder.post("/backup-targets", name="main", vault=VAULT, url="/srv/backups")
    slots = {"from_node": 10, "into_vault": 30}
    await builder.request("PATCH", "/cluster/settings", {"backups": slots})


async def _create_plan(builder: Builder) -> None:
    """Give the plan only one target, which the cluster reports as a risk."""
    await builder.post(
        "/backup-plans",
        name="nightly",
        description="All production VMs",
        labels={"env": "prod"},
        targets=["main"],
    )


async def _run_plan(builder: Builder) -> None:
    today, covered = builder.clock.now().date(), sum(vm.env == "prod" for vm in VMS)
    _write_to_disks(builder)

    def is_done() -> bool:
        series = (stored.record.backups for stored in builder.state.all_of(BackupSeries))
        return sum(backups[-1].at.date() == today for backups in series if backups) >= covered

    await builder.wait_for("backups", is_done)


def _write_to_disks(builder: Builder) -> None:
    """Have the guests change some blocks, which the next incremental backup reads."""
    day = builder.clock.now().toordinal()
    for node in map(builder.machine, builder.cluster.fabric.nodes):
        for file in (file for domain in node.domains.values() for file in domain.disks.values()):
            for block in range(100 + zlib.crc32(file.name.encode(), day) % 900):
                node.storage.write(file, block, day)

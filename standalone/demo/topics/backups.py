"""Adds a nightly backup plan for production VMs, and lets it run for the last few nights.

The target has a copy in a bucket, and the last backup of one VM looks as if it were encrypted.
"""

from __future__ import annotations

import zlib
from datetime import datetime, timedelta

from controlplane.features.backups.anomaly import HISTORY_MIN
from controlplane.features.backups.simulated import SimulatedVault, SimulatedVaults
from shared.derived.backup_schedule import last_due
from shared.model import Vm
from shared.parts.schedules import Schedule
from shared.records.backups import BackupSeries
from shared.records.ledger import ONE_DAY
from standalone.demo.builder import HISTORY_DAYS, Builder, Step
from standalone.demo.topics.vms import VMS
from standalone.simulated import VAULT, VAULT_ADDRESS

NIGHTS = 3
# A plan staggers its VMs; all are due this long after its time.
ALL_DUE = timedelta(minutes=len(VMS))
UNUSUAL_VM, UNUSUAL_BLOCKS = "files", 12_000
# The part of what is read that the target keeps, after compression.
KEPT_PART = 0.4


def steps(present: datetime) -> tuple[Step, ...]:
    latest = last_due(Schedule(), present - 2 * ALL_DUE)
    assert latest is not None, "the default schedule is daily"
    days_ago = (present - latest - ALL_DUE) / ONE_DAY
    nights = (Step(days_ago + night, _run_plan) for night in range(NIGHTS))
    earlier = (Step(days_ago + night, _back_up) for night in range(NIGHTS, HISTORY_MIN + 1))
    return (
        Step(HISTORY_DAYS, _create_target),
        *earlier,
        Step(days_ago + NIGHTS - 1, _create_plan),
        *nights,
        Step(days_ago, _back_up_unusual_changes),
    )


async def _create_target(builder: Builder) -> None:
    await builder.post("/backup-targets", name="main", vault=VAULT, url="/srv/backups")
    slots = {"from_node": 10, "into_vault": 30}
    await builder.request("PATCH", "/cluster/settings", {"backups": slots})
    _vault(builder).kept_part = KEPT_PART
    key = {"access_key_id": "sample", "secret_access_key": "sample"}
    await builder.post("/backup-targets/main/actions/copy", url="s3://acme-backups/main", **key)


async def _back_up(builder: Builder) -> None:
    _write_to_disks(builder)
    await builder.post(f"/vms/{UNUSUAL_VM}/actions/backup")


async def _back_up_unusual_changes(builder: Builder) -> None:
    vm_id = builder.state.id_by_name(Vm, UNUSUAL_VM, "default")
    for node in map(builder.machine, builder.cluster.fabric.nodes):
        for file in node.domains[vm_id].disks.values() if vm_id in node.domains else ():
            for block in range(UNUSUAL_BLOCKS):
                node.storage.write(file, block, 1)
    _vault(builder).kept_part = 1.0
    await builder.post(f"/vms/{UNUSUAL_VM}/actions/backup")
    await builder.finish_operations()
    _vault(builder).kept_part = KEPT_PART


def _vault(builder: Builder) -> SimulatedVault:
    vaults = builder.cluster.fabric.vaults
    assert isinstance(vaults, SimulatedVaults), "the cluster is simulated"
    return vaults.reached(VAULT_ADDRESS)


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

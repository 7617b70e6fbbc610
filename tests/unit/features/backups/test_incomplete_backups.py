"""Tests backups that lack a disk which another tool has attached to the guest."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest
from msgspec.structs import replace

from controlplane.commands.upgrade import STORAGE_LEVEL
from controlplane.features.backups.checks import check_backups
from controlplane.features.backups.retention import surplus
from shared.derived.backup_coverage import newest_good
from shared.derived.vm_properties import AS_RECORDED
from shared.model import Condition, OperationState
from shared.records.backups import Backup, BackupMode, BackupPlan, BackupSeries, Keep
from shared.records.cluster import Cluster
from tests.worlds.core.world import BORN, CELL
from tests.worlds.features.backup_saga_world import BackupWorld
from tests.worlds.samples.backups import BACKUPS

pytestmark = pytest.mark.virtual_clock

MISSING = ("vdx (extra.qcow2)",)


def findings(world: BackupWorld) -> list[str]:
    return [f"{issue.code}{issue.own}" for issue in check_backups(world.state, BORN)]


async def test_backup_names_the_disks_that_it_lacks_and_is_not_the_good_one() -> None:
    world = BackupWorld()
    await world.back_up()
    complete = world.newest()
    world.missing_disks = MISSING

    operation = await world.back_up()

    assert operation.state is OperationState.SUCCEEDED
    assert world.restored() == world.blocks
    assert world.newest().missing_disks == MISSING
    assert newest_good(world.series()) == complete
    (note,) = operation.notes
    assert MISSING[0] in note
    assert findings(world) == [f"backup_incomplete: {note}"]

    world.missing_disks = ()
    assert (await world.back_up()).notes == ()
    assert newest_good(world.series()) == world.newest()
    assert findings(world) == []


async def test_during_an_upgrade_the_drift_report_tells_and_no_new_field_is_written() -> None:
    world = BackupWorld()
    world.put(Cluster(id="cluster-1", cell=CELL, created_at=BORN, schema_level=STORAGE_LEVEL))
    vm = world.vm(world.db)
    drift = Condition(type=AS_RECORDED, status=False, reason="disk_added", since=BORN)
    world.put(replace(vm, status=replace(vm.status, conditions=(*vm.status.conditions, drift))))
    world.missing_disks = MISSING

    (note,) = (await world.back_up()).notes

    assert world.newest().missing_disks == ()
    assert findings(world) == [f"backup_incomplete: {note}"]


def test_incomplete_backups_displace_only_each_other() -> None:
    plan = next(record for record in BACKUPS if isinstance(record, BackupPlan))
    plan = replace(plan, paused=False, keep=Keep(last=2, daily=0, weekly=0, monthly=0))
    backups = tuple(
        Backup(
            id=f"backup-{day}",
            at=BORN + timedelta(days=day),
            mode=BackupMode.FULL,
            plan=plan.id,
            missing_disks=MISSING if day > 2 else (),
        )
        for day in range(7)
    )
    series = BackupSeries(id="series", vm="vm-1", vm_name="db", target="t", backups=backups)
    assert surplus(series, {plan.id: plan}, datetime(2100, 1, 1, tzinfo=UTC)) == (
        "backup-0",
        "backup-3",
        "backup-4",
    )

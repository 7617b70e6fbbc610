"""Tests which backup counts as a VM's last one."""

from __future__ import annotations

from datetime import datetime, timedelta

from msgspec.structs import replace

from shared.records.backups import Backup, BackupMode, BackupSeries, Verification, series_id
from tests.running_vms import running_vm
from tests.worlds.api.world import BORN, World


async def test_last_backup_is_the_newest_good_one_of_the_callers_vms() -> None:
    world = World()
    for number, tenant in enumerate(("default", "default", "tenant-1")):
        vm = running_vm(world.ids.new("vm"), number, "node-1", "boot", BORN)
        world.state.put(replace(vm, tenant=tenant), world.state.revision)
    saved, unsaved, _ = world.state.vms
    damaged = Verification(at=BORN, problem="a block is damaged")
    for target, days, verification in (("a", 2, None), ("b", 1, None), ("c", 3, damaged)):
        at = BORN + timedelta(days=days)
        backup = Backup(id=target, at=at, mode=BackupMode.FULL, verification=verification)
        series = BackupSeries(
            id=series_id(saved, target), vm=saved, vm_name="web", target=target, backups=(backup,)
        )
        world.state.put(series, world.state.revision)

    async with world.client() as client:
        found = (await client.get("/api/v1/last-backups")).json()["vms"]

    assert datetime.fromisoformat(found.pop(saved)) == BORN + timedelta(days=2)
    assert found == {unsaved: None}

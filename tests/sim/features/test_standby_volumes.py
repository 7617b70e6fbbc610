"""Tests deletions of volumes whose lowest file is a standby's copy, and has no volume's name."""

from __future__ import annotations

import asyncio

from controlplane.features.backups.schemas import NewBackup, RestoreInto, RestoreOrder
from controlplane.features.backups.services.backup_requests import back_up_vm
from controlplane.features.backups.services.restores import restore_backup
from controlplane.features.undelete.services.node_checks import UndeleteOrder, VmUndeleteOrder
from controlplane.features.undelete.services.requests import (
    purge_volume,
    undelete_vm,
    undelete_volume,
)
from controlplane.services.schemas.requests import DeletionQuery, DryRunQuery
from controlplane.services.vm.vms import act_on_vm, delete_vm
from controlplane.services.vm.volumes import delete_volume, detach_volume
from shared.derived.states import VmAction
from shared.records.backups import BackupSeries
from tests.sim.bench import ADMIN
from tests.sim.observers.events import DeleteAsked
from tests.sim.standby_bench import StandbyBench, run
from tests.sim.workloads.backups import TARGETS, add_vault
from tests.worlds.sim.node_loss import RESTART_LIMIT_S
from tests.worlds.sim.standby_starts import attach_new_volume


async def fail_over(bench: StandbyBench):
    """Return a function that lists the volume's standby files on the VM's new node."""
    await bench.begin()
    await attach_new_volume(bench, "data")
    await bench.add_standby(on_node_loss="restart")
    bench.witness.write()
    await bench.next_copy()
    await bench.until_running_beside(await bench.lose_node(), RESTART_LIMIT_S)
    await asyncio.sleep(60)
    node = bench.node

    def standby_files():
        return [name for name in node.found().volumes if ".data.copy-" in name]

    assert standby_files()
    return standby_files


def test_volume_is_undeleted_with_its_standby_file_and_purged_with_it():
    async def story(bench):
        standby_files, context = await fail_over(bench), bench.cluster.context()
        files = standby_files()
        await bench.succeeds(detach_volume(context, ADMIN, "data"))
        bench.witness.write()  # or it would not know a copy with one disk

        await delete_volume(context, ADMIN, "data", DeletionQuery())
        await asyncio.sleep(60)
        assert standby_files() == files
        await undelete_volume(context, ADMIN, "data", UndeleteOrder())
        await delete_volume(context, ADMIN, "data", DeletionQuery())
        await asyncio.sleep(60)
        await purge_volume(context, ADMIN, "data", DryRunQuery())
        await bench.until(lambda: not standby_files())

    run(story)


def test_undeleted_vm_leaves_no_standby_file_that_only_its_snapshot_had():
    async def story(bench):
        standby_files, context = await fail_over(bench), bench.cluster.context()
        await add_vault(bench.cluster)
        await bench.succeeds(back_up_vm(context, ADMIN, "web-1", NewBackup(target=TARGETS[0])))
        await bench.succeeds(act_on_vm(context, ADMIN, "web-1", VmAction.STOP))
        (series,) = context.state.all_of(BackupSeries)
        over = RestoreOrder(into=RestoreInto.SAME_VM)
        await bench.succeeds(restore_backup(context, ADMIN, series.record.backups[-1].id, over))
        assert standby_files()
        bench.cluster.observe(DeleteAsked(bench.vm_id))
        await delete_vm(context, ADMIN, "web-1")
        await asyncio.sleep(60)
        await bench.succeeds(undelete_vm(context, ADMIN, "web-1", VmUndeleteOrder()))
        assert not standby_files()

    run(story, backups=True)

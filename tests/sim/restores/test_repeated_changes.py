"""Work that was open at a cluster backup, and has ended since, destroys nothing after a restore."""

from __future__ import annotations

import asyncio

import pytest

from controlplane.features.backups.schemas import RestoreInto, RestoreOrder
from controlplane.features.backups.services.restores import restore_backup
from controlplane.services.schemas.requests import DeletionQuery, MigrateOrder, NewSnapshot
from controlplane.services.vm.disk_moves import DiskMoveOrder, move_disk
from controlplane.services.vm.disks import delete_snapshot, revert_vm, take_snapshot
from controlplane.services.vm.migrations import migrate_vm
from controlplane.services.vm.vms import act_on_vm
from controlplane.services.vm.volumes import AttachOrder, attach_volume, delete_volume
from shared.derived.states import VmAction
from shared.errors import StateConflict
from shared.model import DiskSpec, OperationState
from shared.parts.hardware import HardwareSpec
from shared.records.volumes import Volume
from tests.sim.bench import ADMIN
from tests.sim.components.node import SHARED_POOL
from tests.sim.kept_backups import contents, keep_backup, write
from tests.sim.recovery_bench import RecoveryBench, run
from tests.worlds.sim.clones import copy_slowly

DISKS = (DiskSpec(name="root", size_gib=1), DiskSpec(name="data", size_gib=1))
NAME = "web-1"


async def move(bench: RecoveryBench) -> None:
    await bench.call(move_disk, NAME, "data", DiskMoveOrder(pool=SHARED_POOL))


async def merge(bench: RecoveryBench) -> None:
    await bench.call(delete_snapshot, NAME, "old")
    await asyncio.sleep(60)


@pytest.mark.parametrize("has_copy", [True, False])
@pytest.mark.parametrize("later", [move, merge])
def test_revert_of_a_vm_with_a_tpm_is_not_repeated(later, has_copy: bool) -> None:
    async def story(bench: RecoveryBench) -> None:
        vm = await bench.create(NAME, disks=DISKS, hardware=HardwareSpec(tpm=True))
        await asyncio.sleep(10)
        await bench.call(take_snapshot, NAME, NewSnapshot(name="old"))
        await bench.call(act_on_vm, NAME, VmAction.STOP)
        await asyncio.sleep(10)
        source = bench.node_of(vm)
        source.crash_agent()
        reverting = await revert_vm(bench.cluster.context(), ADMIN, NAME, "old")
        await bench.back_up()
        assert bench.vm(NAME).disks_before.tpm_replaced
        source.start_agent()
        assert (await bench.ended(reverting)).state is OperationState.SUCCEEDED
        await bench.call(act_on_vm, NAME, VmAction.START)
        await later(bench)
        write(source, bench.vm(NAME), {1: 9})
        await bench.call(act_on_vm, NAME, VmAction.STOP)
        await bench.call(migrate_vm, NAME, MigrateOrder())
        await asyncio.sleep(10)
        node, latest = bench.node_of(bench.vm(NAME)), bench.vm(NAME)
        if not has_copy:
            node.record_copies.write(vm.id, b"damaged")
        await bench.restore()
        await asyncio.sleep(30)

        expected = {disk.name: {1: 9} for disk in DISKS}
        assert contents(node, latest) == expected
        starting = await act_on_vm(bench.cluster.context(), ADMIN, NAME, VmAction.START)
        has_started = (await bench.ended(starting)).state is OperationState.SUCCEEDED
        assert has_started == has_copy
        assert not has_started or contents(node, bench.vm(NAME)) == expected

    run(story)


def test_volume_whose_restore_was_lost_can_be_deleted() -> None:
    async def story(bench: RecoveryBench) -> None:
        backup = await keep_backup(bench.cluster, await bench.create(NAME), {"root": {1: 1}})
        copy_slowly(bench)
        order = RestoreOrder(into=RestoreInto.VOLUME, disk="root", name="old")
        await restore_backup(bench.cluster.context(), ADMIN, backup, order)
        await asyncio.sleep(5)
        await bench.back_up()
        await bench.restore()

        with pytest.raises(StateConflict, match="may be incomplete"):
            await bench.call(attach_volume, "old", AttachOrder(vm=NAME))
        await bench.call(delete_volume, "old", DeletionQuery())
        assert not list(bench.state.all_of(Volume))

    run(story)

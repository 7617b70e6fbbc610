"""A disk keeps the pool that it was moved to, also if its VM is busy when etcd is lost."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from controlplane.services.schemas.requests import MigrateOrder, NewSnapshot
from controlplane.services.vm.disk_moves import DiskMoveOrder, move_disk
from controlplane.services.vm.disks import delete_snapshot, revert_vm, take_snapshot
from controlplane.services.vm.migrations import migrate_vm
from controlplane.services.vm.vms import act_on_vm
from shared.derived.states import VmAction
from shared.derived.vm_properties import disks_change
from tests.sim.bench import ADMIN
from tests.sim.components.node import SHARED_POOL
from tests.sim.kept_backups import contents, write
from tests.sim.recovery_bench import RecoveryBench, run


async def begin_migration(bench: RecoveryBench) -> None:
    fabric = bench.cluster.fabric
    fabric.times = replace(fabric.times, transfer_s=20.0)
    await bench.migrate()
    await bench.until(lambda: bool(bench.on_the_move()))


async def migrate_and_begin_snapshot(bench: RecoveryBench) -> None:
    await bench.call(migrate_vm, "web-1", MigrateOrder())
    await asyncio.sleep(10)
    node = bench.node_of(vm := bench.vm("web-1"))
    earlier = node.record_copies.files[vm.id]
    await take_snapshot(bench.cluster.context(), ADMIN, "web-1", NewSnapshot(name="last"))
    await bench.until(lambda: node.record_copies.files[vm.id] != earlier, look_s=0.001)
    assert disks_change(bench.vm("web-1"))


@pytest.mark.parametrize("begin", [begin_migration, migrate_and_begin_snapshot])
def test_moved_disk_is_found_on_another_node(begin) -> None:
    async def story(bench: RecoveryBench) -> None:
        vm = await bench.create("web-1")
        source = bench.node_of(vm)
        for number, name in enumerate(("kept", "deleted")):
            write(source, bench.vm("web-1"), {1: number})
            await bench.call(take_snapshot, "web-1", NewSnapshot(name=name))
        await bench.back_up()
        await bench.call(delete_snapshot, "web-1", "deleted")
        await asyncio.sleep(30)
        await bench.call(move_disk, "web-1", "root", DiskMoveOrder(pool=SHARED_POOL))
        write(source, bench.vm("web-1"), {1: 9})
        await begin(bench)
        await bench.disaster.strike(bench.backup)
        await bench.disaster.until_recovered()
        await asyncio.sleep(10)

        await bench.call(act_on_vm, "web-1", VmAction.STOP)
        await bench.call(act_on_vm, "web-1", VmAction.START)
        vm = bench.vm("web-1")
        assert vm.spec.disks[0].pool == SHARED_POOL
        assert "deleted" not in [snapshot.name for snapshot in vm.disks.snapshots]
        assert contents(bench.node_of(vm), vm) == {"root": {1: 9}}
        await bench.call(act_on_vm, "web-1", VmAction.STOP)
        await bench.call(revert_vm, "web-1", "kept")
        assert contents(bench.node_of(vm), bench.vm("web-1")) == {"root": {1: 0}}

    run(story)

"""A VM that was restored live keeps its data, whichever stage the control plane is restored to."""

from __future__ import annotations

import asyncio
import itertools

import pytest
from msgspec.structs import replace

from controlplane.features.backups.schemas import RestoreInto, RestoreOrder
from controlplane.features.backups.services.restores import restore_backup
from controlplane.services.schemas.requests import MigrateOrder, VmOrder
from controlplane.services.spec.vm_defaults import whole_vm
from controlplane.services.vm.disk_moves import DiskMoveOrder, move_disk
from controlplane.services.vm.migrations import migrate_vm
from controlplane.services.vm.vms import act_on_vm, create_vm
from shared.derived.states import VmAction
from shared.derived.vm_properties import follows_backup
from shared.model import DiskSpec, Power, Vm
from shared.parts.containers import ContainerPatch, Mount
from shared.parts.spec_parts import DiskSource, NewDisk
from shared.records.backups import BackupSeries, series_id
from shared.records.spec_patch import SpecParts
from tests.sim.bench import ADMIN
from tests.sim.components.images import add_container_image
from tests.sim.components.node import SHARED_POOL
from tests.sim.kept_backups import PutRecords, contents, keep_backup, write
from tests.sim.recovery_bench import RecoveryBench, run
from tests.worlds.core.archived import TARGET, VAULT
from tests.worlds.sim.clones import copy_slowly
from tests.worlds.sim.undeletes import restore_without

DISKS = (DiskSpec(name="root", size_gib=1), DiskSpec(name="data", size_gib=1))
SAVED, REPLACED, LATER = {"root": {1: 10, 2: 20}, "data": {5: 50}}, {3: 30}, {1: 99}
# A slow copy outlasts the restore of the control plane.
SLOW_S, QUICK_S, LIMIT_S = 80.0, 3.0, 300.0
STAGES = {
    "requested": lambda vm: True,
    "connected": lambda vm: bool(vm.disks.lazy),
    "starting": lambda vm: not vm.status.backup.restores,
    "copying": lambda vm: follows_backup(vm) and not vm.status.backup.restores,
}
BACKUPS = ("before", *STAGES)
LOSSES = ("copying", "half copied", "stopped", "finished", "migrated", "disk moved")
ALWAYS = {("before", "half copied"), ("copying", "migrated")}


async def create_container(bench: RecoveryBench) -> Vm:
    await add_container_image(bench.cluster, "v1")
    disks = (
        NewDisk(name="root", size_gib=1, source=DiskSource(image="v1")),
        NewDisk(name="data", size_gib=1),
    )
    container = ContainerPatch(mounts=(Mount(disk="data", path="/data"),))
    spec = SpecParts(vcpus=1, memory_mib=256, disks=disks, container=container)
    await bench.call(
        create_vm, whole_vm(bench.state, "default", VmOrder(name="web-1", spec=spec)).new
    )
    return bench.vm("web-1")


async def restore_live(
    bench: RecoveryBench, into: RestoreInto, backup_at: str, loss_at: str, vm: Vm | None = None
) -> str:
    """Return the name of a VM that has written to its disks while they are being copied."""
    vm = vm or await bench.create("web-1", disks=DISKS)
    backup = await keep_backup(bench.cluster, vm, SAVED)
    write(bench.node_of(vm), vm, REPLACED)
    await bench.call(act_on_vm, "web-1", VmAction.STOP)
    await bench.back_up()
    copy_slowly(bench, SLOW_S if loss_at in ("copying", "stopped") else QUICK_S)
    name = "web-1" if into is RestoreInto.SAME_VM else "copy"
    order = RestoreOrder(into=into, at_once=True, name=None if name == "web-1" else name)
    await restore_backup(bench.cluster.context(), ADMIN, backup, order)
    for stage, is_reached in STAGES.items():
        await bench.until(lambda: is_reached(bench.vm(name)), look_s=0.001)  # noqa: B023
        if stage == backup_at:
            await bench.back_up()
    write(bench.node_of(bench.vm(name)), bench.vm(name), LATER)
    return name


async def go_on(bench: RecoveryBench, name: str, loss_at: str) -> None:
    if loss_at == "half copied":
        await asyncio.sleep(QUICK_S - 1)
        copy_slowly(bench, SLOW_S)
        await asyncio.sleep(10)
        node, vm = bench.node_of(bench.vm(name)), bench.vm(name)
        files = node.state.domains[vm.domain_name].disks.values()
        assert sum(file in vm.disks.discarded for file in files) == 1
    elif loss_at not in ("copying", "stopped"):
        await bench.until(lambda: bench.vm(name).status.backup is None, LIMIT_S)
    if loss_at == "disk moved":
        await bench.call(move_disk, name, "root", DiskMoveOrder(pool=SHARED_POOL))
    if loss_at in ("stopped", "migrated", "disk moved"):
        await bench.call(act_on_vm, name, VmAction.STOP)
    if loss_at == "migrated":
        await bench.call(migrate_vm, name, MigrateOrder())


async def assert_keeps_its_data(bench: RecoveryBench, name: str) -> None:
    copy_slowly(bench, QUICK_S)
    for vault in bench.cluster.vaults.at.values():
        vault.restart()
    await bench.recover()
    await bench.until(lambda: bench.vm(name).status.backup is None, LIMIT_S, look_s=1)
    if bench.vm(name).spec.power is Power.RUNNING:
        await bench.call(act_on_vm, name, VmAction.STOP)
    await bench.call(act_on_vm, name, VmAction.START)

    vm = bench.vm(name)
    assert not vm.disks.lazy
    assert contents(bench.node_of(vm), vm) == {disk: SAVED[disk] | LATER for disk in SAVED}


@pytest.mark.parametrize("into", [RestoreInto.NEW_VM, RestoreInto.SAME_VM])
@pytest.mark.parametrize(
    ("backup_at", "loss_at"),
    [
        pytest.param(*case, marks=() if case in ALWAYS else pytest.mark.long)
        for case in itertools.product(BACKUPS, LOSSES)
    ],
)
def test_live_restore_is_completed(into: RestoreInto, backup_at: str, loss_at: str) -> None:
    async def story(bench: RecoveryBench) -> None:
        name = await restore_live(bench, into, backup_at, loss_at)
        await go_on(bench, name, loss_at)
        await bench.restore()

        await assert_keeps_its_data(bench, name)
        if into is RestoreInto.SAME_VM:
            (replaced,) = bench.vm(name).disks.snapshots
            assert replaced.replaced

    run(story)


def test_node_without_a_record_copy_does_not_take_a_finished_copy_for_a_partial_one() -> None:
    async def story(bench: RecoveryBench) -> None:
        name = await restore_live(bench, RestoreInto.NEW_VM, "copying", "migrated")
        await go_on(bench, name, "migrated")
        await asyncio.sleep(5)
        bench.node_of(bench.vm(name)).record_copies.write(bench.vm(name).id, b"damaged")
        await bench.restore()

        await assert_keeps_its_data(bench, name)

    run(story)


@pytest.mark.parametrize("loss_at", ["copying", "stopped"])
def test_container_keeps_its_data_although_its_root_counts_as_another_image(loss_at: str) -> None:
    async def story(bench: RecoveryBench) -> None:
        vm = await create_container(bench)
        name = await restore_live(bench, RestoreInto.SAME_VM, "before", loss_at, vm)
        await go_on(bench, name, loss_at)
        await bench.restore()

        await assert_keeps_its_data(bench, name)

    run(story)


def test_live_restore_on_a_node_that_reports_late_is_completed() -> None:
    async def story(bench: RecoveryBench) -> None:
        vm = await bench.create("web-1", disks=DISKS)
        await bench.back_up()
        earlier = bench.backup
        await bench.call(migrate_vm, "web-1", MigrateOrder())
        await asyncio.sleep(10)
        name = await restore_live(bench, RestoreInto.SAME_VM, "", "copying", bench.vm(vm.name))
        (series,) = (stored.record for stored in bench.state.all_of(BackupSeries))
        bench.backup, node = earlier, bench.node_of(bench.vm(name))
        await restore_without(bench, node)
        node.boot()
        await asyncio.sleep(60)
        assert bench.vm(name).disks.lazy

        # The backup lacks the target too, which its adoption gives another id.
        target = replace(TARGET, id="backup-target-adopted")
        adopted = replace(series, id=series_id(vm.id, target.id), target=target.id)
        for vault in bench.cluster.vaults.at.values():
            vault.targets[target.id] = vault.urls[target.id] = vault.targets.pop(TARGET.id)
            vault.archives[target.id, vm.id] = vault.archives.pop((TARGET.id, vm.id))
        await bench.cluster.leading().leader.apply(PutRecords((VAULT, target, adopted)), 5.0)
        await assert_keeps_its_data(bench, name)

    run(story)

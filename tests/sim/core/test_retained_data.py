"""Nodes retain what was made between a backup of the cluster and its restore, also afterwards."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from controlplane.features.standbys.reconcilers import transfers
from controlplane.services.cluster.restore_review import confirm_restore
from controlplane.services.pools.unrecorded_files import (
    UnrecordedFile,
    UnrecordedFilesQuery,
    VolumeRecovery,
    list_unrecorded_files,
    recover_volume,
)
from controlplane.services.resources.named_resources import delete_item
from controlplane.services.schemas.requests import GrowOrder, MigrateOrder, NewSnapshot
from controlplane.services.schemas.restore_review import RestoreConfirmation
from controlplane.services.vm.disk_moves import DiskMoveOrder, move_disk
from controlplane.services.vm.disks import grow_disk, remove_disk, revert_vm, take_snapshot
from controlplane.services.vm.displaced import LocateOrder, locate_vm
from controlplane.services.vm.migrations import migrate_vm
from controlplane.services.vm.vms import act_on_vm
from controlplane.services.vm.volumes import (
    VOLUMES,
    AttachOrder,
    NewVolume,
    attach_volume,
    create_volume,
    detach_volume,
)
from shared.derived.states import VmAction
from shared.errors import NotFound, StateConflict
from shared.model import DiskSpec, OperationState
from tests.sim.bench import ADMIN
from tests.sim.components.node import SHARED_POOL
from tests.sim.disaster import Disaster
from tests.sim.kept_backups import contents, write
from tests.sim.standby_bench import StandbyBench, run
from tests.worlds.sim.node_loss import RESTART_LIMIT_S
from tests.worlds.sim.standby_starts import attach_new_volume

NAME = "web-1"


async def do(bench: StandbyBench, use_case: Callable[..., Awaitable[Any]], *more: Any) -> None:
    await bench.succeeds(use_case(bench.cluster.context(), ADMIN, NAME, *more))


async def snapshot(bench: StandbyBench, name: str, content: int) -> None:
    """Take a snapshot in which block 1 has this content."""
    write(bench.node, bench.vm, {1: content})
    await do(bench, take_snapshot, NewSnapshot(name=name))


async def restore(bench: StandbyBench, backup: bytes) -> None:
    """Restore and confirm, and give all loops time to act."""
    disaster = Disaster(bench)
    await disaster.strike(backup)
    await disaster.until_recovered()
    await confirm_restore(bench.cluster.context(), ADMIN, RestoreConfirmation())
    await asyncio.sleep(100)


async def listed(bench: StandbyBench) -> tuple[UnrecordedFile, ...]:
    found = await list_unrecorded_files(bench.cluster.context(), ADMIN, UnrecordedFilesQuery())
    return found.items


async def lose_record_copy(bench: StandbyBench) -> None:
    await asyncio.sleep(5)
    bench.node.record_copies.write(bench.vm_id, b"damaged")


def files_on(bench: StandbyBench, node: str) -> set[str]:
    return set(bench.cluster.nodes[node].found().volumes)


@pytest.mark.parametrize("power", ["running", "stopped-later", "stopped-before"])
def test_newer_snapshots_come_back(power: str) -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.begin()
        backup = await Disaster(bench).back_up()
        await snapshot(bench, "first", 11)
        write(bench.node, bench.vm, {1: 22})
        if power == "stopped-before":
            await do(bench, act_on_vm, VmAction.STOP)
        await do(bench, take_snapshot, NewSnapshot(name="second"))
        if power == "stopped-later":
            await do(bench, act_on_vm, VmAction.STOP)

        await restore(bench, backup)
        assert bench.node.found().running
        write(bench.node, bench.vm, {1: 33})
        await bench.succeeds(bench.migrate())
        await do(bench, act_on_vm, VmAction.STOP)
        found = []
        for recovered in bench.vm.disks.snapshots:
            await do(bench, revert_vm, recovered.name)
            found.append(contents(bench.node, bench.vm)["root"][1])
        assert found == [11, 22]
        assert not await listed(bench)

    run(story, nodes=2)


def test_a_snapshot_that_a_revert_has_left_stays_when_the_vm_migrates() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.begin()
        backup = await Disaster(bench).back_up()
        await snapshot(bench, "first", 11)
        await snapshot(bench, "second", 22)
        home, left = bench.node.name, bench.vm.disks.snapshots[1].files[0].files
        await do(bench, act_on_vm, VmAction.STOP)
        await do(bench, revert_vm, "first")
        await do(bench, act_on_vm, VmAction.START)

        await restore(bench, backup)
        (file,) = await listed(bench)
        assert (file.kind, file.vm_name, file.node, file.name) == ("disk", NAME, home, left[-1])
        await bench.succeeds(bench.migrate())
        await asyncio.sleep(30)
        assert files_on(bench, home) == set(left)
        assert {file.name for file in await listed(bench)} == set(left)

    run(story, nodes=2)


@pytest.mark.parametrize("is_recorded", [False, True], ids=["created", "attached"])
def test_a_newer_volume_is_retained_and_recovered(is_recorded: bool) -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.begin()
        context, order = bench.cluster.context, AttachOrder(vm=NAME)
        backup = await Disaster(bench).back_up()
        volume = await create_volume(context(), ADMIN, NewVolume(name="data", size_gib=1))
        if is_recorded:
            backup = await Disaster(bench).back_up()
        await bench.succeeds(attach_volume(context(), ADMIN, "data", order))
        await do(bench, grow_disk, "data", GrowOrder(size_gib=2))
        write(bench.node, bench.vm, {1: 11})
        if is_recorded:
            await bench.succeeds(detach_volume(context(), ADMIN, "data"))
        else:
            await lose_record_copy(bench)

        await restore(bench, backup)
        await do(bench, act_on_vm, VmAction.STOP)
        await do(bench, act_on_vm, VmAction.START)
        if is_recorded:  # The record has no file and another size, so this is rolled back.
            refused = await bench.ended(await attach_volume(context(), ADMIN, "data", order))
            assert refused.state is OperationState.FAILED
            await asyncio.sleep(10)
        (file,) = await listed(bench)
        assert (file.kind, file.owner) == ("volume", volume.id)
        recovery = VolumeRecovery(id=volume.id, name="data")
        assert (await recover_volume(context(), ADMIN, recovery)).size_gib == 2
        with pytest.raises(NotFound):
            await recover_volume(context(), ADMIN, recovery)
        await bench.succeeds(attach_volume(context(), ADMIN, "data", order))
        assert contents(bench.node, bench.vm)["data"] == {1: 11}
        assert not await listed(bench)

    run(story, nodes=2)


@pytest.mark.parametrize("is_recorded", [False, True], ids=["created", "attached"])
def test_a_stopped_vm_keeps_a_newer_volume_with_its_snapshot(is_recorded: bool) -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.begin()
        backup, context = await Disaster(bench).back_up(), bench.cluster.context
        await create_volume(context(), ADMIN, NewVolume(name="data", size_gib=1))
        if is_recorded:
            backup = await Disaster(bench).back_up()
        await bench.succeeds(attach_volume(context(), ADMIN, "data", AttachOrder(vm=NAME)))
        await snapshot(bench, "first", 11)
        write(bench.node, bench.vm, {1: 22})
        await do(bench, act_on_vm, VmAction.STOP)

        await restore(bench, backup)
        assert bench.node.found().running
        assert contents(bench.node, bench.vm)["data"] == {1: 22}
        assert not await listed(bench)
        await do(bench, act_on_vm, VmAction.STOP)
        await do(bench, revert_vm, "first")
        assert contents(bench.node, bench.vm)["data"] == {1: 11}

    run(story, nodes=2)


@pytest.mark.parametrize(
    ("is_stopped", "pool"), [(False, "default"), (False, SHARED_POOL), (True, SHARED_POOL)]
)
def test_a_newer_volume_stays_attached_in_any_recorded_pool(is_stopped: bool, pool: str) -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.begin()
        backup, context = await Disaster(bench).back_up(), bench.cluster.context
        await create_volume(context(), ADMIN, NewVolume(name="data", size_gib=1, pool=pool))
        await bench.succeeds(attach_volume(context(), ADMIN, "data", AttachOrder(vm=NAME)))
        write(bench.node, bench.vm, {1: 11})
        if is_stopped:
            await do(bench, act_on_vm, VmAction.STOP)
        disks = bench.vm.spec.disks

        await restore(bench, backup)
        await do(bench, act_on_vm, VmAction.STOP)
        await do(bench, act_on_vm, VmAction.START)
        assert (bench.vm.spec.disks, await listed(bench)) == (disks, ())
        await bench.succeeds(detach_volume(context(), ADMIN, "data"))
        await bench.succeeds(attach_volume(context(), ADMIN, "data", AttachOrder(vm=NAME)))
        assert contents(bench.node, bench.vm)["data"] == {1: 11}

    run(story, nodes=2)


@pytest.mark.parametrize("then", ["runs", "stopped", "migrated", "volume deleted"])
def test_a_detached_volume_stays_detached(then: str) -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.begin()
        await attach_new_volume(bench, "data")
        write(bench.node, bench.vm, {1: 11})
        backup, context, home = await Disaster(bench).back_up(), bench.cluster.context, bench.node
        await bench.succeeds(detach_volume(context(), ADMIN, "data"))
        if then == "stopped":
            await do(bench, act_on_vm, VmAction.STOP)
        elif then == "migrated":
            await bench.succeeds(bench.migrate())
        elif then == "volume deleted":
            await delete_item(context(), ADMIN, VOLUMES, "data")
        await asyncio.sleep(5)

        await restore(bench, backup)
        await do(bench, act_on_vm, VmAction.STOP)
        await do(bench, act_on_vm, VmAction.START)
        assert [disk.name for disk in bench.vm.spec.disks] == ["root"]
        if bench.node is not home:
            await bench.succeeds(bench.migrate())
        if then != "volume deleted":
            await bench.succeeds(attach_volume(context(), ADMIN, "data", AttachOrder(vm=NAME)))
            assert contents(bench.node, bench.vm)["data"] == {1: 11}

    run(story, nodes=2)


@pytest.mark.parametrize("is_started", [False, True], ids=["stopped", "running"])
def test_a_removed_disk_stays_removed(is_started: bool) -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.begin(tuple(DiskSpec(name=name, size_gib=1) for name in ("root", "data")))
        backup = await Disaster(bench).back_up()
        await do(bench, act_on_vm, VmAction.STOP)
        await do(bench, remove_disk, "data")
        if is_started:
            await do(bench, act_on_vm, VmAction.START)
        await asyncio.sleep(5)

        await restore(bench, backup)
        await do(bench, act_on_vm, VmAction.STOP)
        await do(bench, act_on_vm, VmAction.START)
        assert [disk.name for disk in bench.vm.spec.disks] == ["root"]

    run(story, nodes=2)


def test_a_volume_is_listed_on_the_node_that_its_vm_has_left() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.begin()
        await attach_new_volume(bench, "data")
        context, old = bench.cluster.context(), bench.node
        await bench.succeeds(detach_volume(context, ADMIN, "data"))
        await bench.succeeds(attach_volume(context, ADMIN, "data", AttachOrder(vm=NAME)))
        await do(bench, migrate_vm, MigrateOrder())
        await restore(bench, await Disaster(bench).back_up())
        name = f"{bench.vm.spec.disks[-1].volume}.qcow2"
        old.state.pools["default"][name] = 1
        assert [(file.node, file.name) for file in await listed(bench)] == [(old.name, name)]

    run(story)


def test_a_volume_that_a_guest_still_uses_is_recovered_in_place() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.begin()
        backup, context = await Disaster(bench).back_up(), bench.cluster.context
        await attach_new_volume(bench, "data")
        write(bench.node, bench.vm, {1: 11})
        await lose_record_copy(bench)
        await restore(bench, backup)
        (file,) = await listed(bench)
        await recover_volume(context(), ADMIN, VolumeRecovery(id=file.owner, name="data"))
        await bench.succeeds(attach_volume(context(), ADMIN, "data", AttachOrder(vm=NAME)))
        assert contents(bench.node, bench.vm)["data"] == {1: 11}

    run(story, nodes=2)


@pytest.mark.parametrize("is_stopped", [False, True])
def test_a_disk_that_has_moved_keeps_its_data_and_its_newer_snapshot(is_stopped: bool) -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.begin()
        backup = await Disaster(bench).back_up()
        await do(bench, move_disk, "root", DiskMoveOrder(pool=SHARED_POOL))
        await snapshot(bench, "first", 11)
        await snapshot(bench, "second", 22)
        if is_stopped:
            await do(bench, act_on_vm, VmAction.STOP)
        data = bench.data()
        await restore(bench, backup)
        assert bench.node.found().running
        assert (bench.data(), len(bench.vm.disks.snapshots)) == (data, 2)

    run(story, nodes=2)


@pytest.mark.parametrize("has_run", [False, True], ids=["repeated", "has run since"])
def test_a_revert_that_the_record_cannot_follow_holds_the_vm(has_run: bool) -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.begin()
        await snapshot(bench, "first", 11)
        write(bench.node, bench.vm, {1: 22})
        backup = await Disaster(bench).back_up()
        await do(bench, act_on_vm, VmAction.STOP)
        await do(bench, revert_vm, "first")
        if has_run:
            await do(bench, act_on_vm, VmAction.START)
            write(bench.node, bench.vm, {1: 33})
            await do(bench, act_on_vm, VmAction.STOP)
        slowly = DiskMoveOrder(pool=SHARED_POOL, mib_per_s=1)
        await move_disk(bench.cluster.context(), ADMIN, NAME, "root", slowly)
        await asyncio.sleep(1)

        await restore(bench, backup)
        with pytest.raises(StateConflict, match=r"lacks a revert.* disk 'root'.* vm locate"):
            await do(bench, act_on_vm, VmAction.START)
        await locate_vm(bench.cluster.context(), ADMIN, NAME, LocateOrder(node=bench.node.name))
        await asyncio.sleep(30)
        assert not bench.node.found().running
        if not has_run:
            await do(bench, revert_vm, "first")
        await do(bench, act_on_vm, VmAction.START)
        assert contents(bench.node, bench.vm)["root"][1] == (33 if has_run else 11)

    run(story, nodes=2)


def test_salvaged_disks_are_retained_and_recovered() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect(on_node_loss="restart")
        backup = await Disaster(bench).back_up()
        write(bench.node, bench.vm, {1: 11})
        old = await bench.lose_node()
        await bench.until_running_beside(old, RESTART_LIMIT_S)
        old.boot()
        await bench.settled()
        (salvaged,) = bench.vm.status.salvaged
        files = set(bench.replay.volumes[salvaged.volume].files)

        await restore(bench, backup)
        assert files <= files_on(bench, old.name)
        assert {file.name for file in await listed(bench)} >= files
        context = bench.cluster.context
        await recover_volume(context(), ADMIN, VolumeRecovery(id=salvaged.volume, name="old"))
        await delete_item(context(), ADMIN, VOLUMES, "old")
        await bench.until(lambda: not files & files_on(bench, old.name))

    run(story)


def test_a_volume_is_not_recovered_over_the_files_of_a_vm() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.begin()
        volume_id = bench.cluster.context().new_id("volume")
        storage, name = bench.node.state.storage, f"{volume_id}.qcow2"
        storage.pool("default")[name] = 1
        storage.over["default", name] = f"{bench.vm_id}-root.qcow2"
        await restore(bench, await Disaster(bench).back_up())
        with pytest.raises(StateConflict, match="root"):
            await recover_volume(
                bench.cluster.context(), ADMIN, VolumeRecovery(id=volume_id, name="data")
            )

    run(story, nodes=2)


@pytest.mark.parametrize("is_lost", [False, True], ids=["replicates", "fails-over"])
def test_newer_standby_copies_stay_until_a_newer_one_is_recorded(
    is_lost: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect(keep=3)
        backup = await Disaster(bench).back_up()
        bench.witness.write()
        newest = await bench.next_copy()

        def has_newest() -> bool:
            return any(newest.id in name for name in bench.files_of_standbys())

        with monkeypatch.context() as patch:
            patch.setattr(transfers, "_is_calm", lambda vm: False)  # no transfer begins
            await restore(bench, backup)
            assert has_newest()
            (file,) = await listed(bench)
            assert (file.kind, file.vm_name) == ("standby_copy", NAME)
            if is_lost:
                await bench.lose_node()
                await bench.start_from()
                await asyncio.sleep(60)
                assert has_newest()
                return
        await bench.next_copy()
        await bench.until(lambda: not has_newest())

    run(story)

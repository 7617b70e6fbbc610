"""Tests moves of disks in a whole cluster: the guest keeps its data, and no file is left over."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest
from msgspec.structs import replace

from agent.storage.move_copying import MoveCopying
from controlplane.commands.resources.shares import POOL, SetShare
from controlplane.commands.resources.volumes import CreateVolume
from controlplane.commands.upgrade import HARDWARE_LEVEL
from controlplane.commands.vm.disks import AttachVolume, DetachVolume
from controlplane.commands.vm.snapshots import DeleteSnapshot, RevertVm, TakeSnapshot
from controlplane.scheduler.moves import loss_blocker
from controlplane.services.history.operations import cancel_operation
from controlplane.services.vm.disks import check_capacity
from shared.derived.sharing import pool_id
from shared.derived.states import VmAction, vm_phase
from shared.derived.vm_properties import switches_pool
from shared.errors import HypervisorError, MoveRefused, StateConflict, UpgradeUnfinished
from shared.model import DiskSpec, OperationState, VmPhase
from shared.records.volumes import Volume
from shared.text.units import GIB
from tests.sim.bench import ADMIN, Bench, run
from tests.sim.components.images import add_image, from_image
from tests.sim.components.node import SHARED_POOL
from tests.sim.disaster import Disaster
from tests.sim.kept_backups import contents, write
from tests.worlds.sim.disk_moves import BY, LOCAL, SLOW, WRITTEN, Scene, scene
from tests.worlds.sim.node_loss import lose


@pytest.mark.parametrize("action", [VmAction.PAUSE, VmAction.STOP, None])
def test_disk_moves_with_its_snapshots(action: VmAction | None) -> None:
    async def story(bench: Bench) -> None:
        it = await scene(bench)
        await it.change(TakeSnapshot(vm_id=it.vm_id, name="one", quiesced=False, by=BY))
        write(it.node, it.vm, {1: 11})
        if action is not None:
            await it.act(action)
        phase = vm_phase(it.vm)
        for pool in (SHARED_POOL, LOCAL):
            await it.succeeds(await it.ask(pool))
            await it.is_in(pool, WRITTEN | {1: 11})
        assert vm_phase(it.vm) is phase
        if action is not VmAction.STOP:
            await it.act(VmAction.STOP)
        await it.change(RevertVm(vm_id=it.vm_id, snapshot_id="one", by=BY))
        await it.act(VmAction.START)
        await it.is_in(LOCAL)

    run(story)


@pytest.mark.parametrize("is_reverted", [True, False])
def test_stopped_disk_moves_after_its_last_written_file_is_gone(is_reverted: bool) -> None:
    async def story(bench: Bench) -> None:
        it = await scene(bench)
        await it.change(TakeSnapshot(vm_id=it.vm_id, name="one", quiesced=False, by=BY))
        await it.act(VmAction.STOP)
        if is_reverted:
            await it.change(RevertVm(vm_id=it.vm_id, snapshot_id="one", by=BY))
        else:
            await it.change(TakeSnapshot(vm_id=it.vm_id, name="two", quiesced=False, by=BY))
            await it.change(DeleteSnapshot(vm_id=it.vm_id, snapshot_id="one", by=BY))
            await bench.until(lambda: len(it.vm.disks.files[0].files) == 2)
        await it.succeeds(await it.ask(SHARED_POOL))
        await it.act(VmAction.START)
        await it.is_in(SHARED_POOL)

    run(story)


def test_disk_over_an_image_outlives_its_node_in_a_shared_pool() -> None:
    async def story(bench: Bench) -> None:
        await bench.cluster.start()
        await bench.cluster.until_ready()
        await add_image(bench.cluster)
        it = Scene(bench, await bench.make(disks=(from_image("root", LOCAL, copy=False),)))
        planned = (await it.plan(SHARED_POOL)).disk_move
        assert planned is not None
        assert (planned.outlives_node_before, planned.outlives_node) == (False, True)
        assert (planned.size_bytes, planned.duration_s) == (GIB, 103)

        await it.succeeds(await it.ask(SHARED_POOL))
        old = it.node
        assert not old.found().over
        assert it.vm.origins[0].copied
        await lose(bench, old)
        await bench.until(lambda: it.node is not old and vm_phase(it.vm) is VmPhase.RUNNING)
        assert contents(it.node, it.vm)["root"] == WRITTEN

    run(story)


def test_attached_volume_stays_in_its_new_pool_when_it_is_detached() -> None:
    async def story(bench: Bench) -> None:
        it, context = await scene(bench), bench.cluster.context()
        volume_id = await context.execute(
            CreateVolume(
                name="data", tenant=it.vm.tenant, size_gib=1, pool=LOCAL, protected=False, by=BY
            )
        )
        await it.change(AttachVolume(vm_id=it.vm_id, volume_id=volume_id, disk="data", by=BY))
        write(it.node, it.vm, WRITTEN)
        await it.succeeds(await it.ask(SHARED_POOL, disk="data"))
        await it.change(DetachVolume(volume_id=volume_id, by=BY))
        volume = bench.cluster.context().state.find(Volume, volume_id)
        assert volume is not None
        assert (volume.pool, volume.files) == (SHARED_POOL, it.node.found().shared_volumes)
        await it.change(AttachVolume(vm_id=it.vm_id, volume_id=volume_id, disk="again", by=BY))
        assert contents(it.node, it.vm)["again"] == WRITTEN

    run(story)


def test_copy_from_before_a_start_is_not_used() -> None:
    async def story(bench: Bench) -> None:
        it = await scene(bench)
        await it.act(VmAction.STOP)
        asked = await it.ask(SHARED_POOL, SLOW)
        await asyncio.sleep(60)
        await it.act(VmAction.START)
        write(it.node, it.vm, {3: 30})
        await it.act(VmAction.STOP)
        assert it.vm.spec.disks[0].pool == LOCAL
        await it.succeeds(asked)
        await it.act(VmAction.START)
        await it.is_in(SHARED_POOL, WRITTEN | {3: 30})

    run(story)


def test_cancelled_move_has_deleted_its_copies_and_keeps_their_names_unused() -> None:
    async def story(bench: Bench) -> None:
        it = await scene(bench)
        asked = await it.ask(SHARED_POOL, SLOW)
        await bench.until(lambda: bool(it.node.found().shared_volumes))
        (copy,) = it.node.found().shared_volumes
        with pytest.raises(StateConflict, match="moves one of its disks"):
            await it.change(TakeSnapshot(vm_id=it.vm_id, name="one", quiesced=False, by=BY))
        await cancel_operation(bench.cluster.context(), ADMIN, asked.id)
        assert (await bench.ended(asked)).state is OperationState.CANCELLED
        assert not it.node.found().shared_volumes
        await it.change(TakeSnapshot(vm_id=it.vm_id, name="one", quiesced=False, by=BY))
        assert copy not in it.node.found().volumes
        await it.is_in(LOCAL)

    run(story)


def test_vm_outlives_its_node_while_its_disk_is_copied_and_the_copy_goes_later() -> None:
    async def story(bench: Bench) -> None:
        it = await scene(bench, SHARED_POOL)
        old, asked = it.node, await it.ask(LOCAL, SLOW)
        await bench.until(lambda: bool(old.found().volumes))
        await lose(bench, old)
        await bench.until(lambda: it.node is not old and vm_phase(it.vm) is VmPhase.RUNNING)
        assert (await bench.ended(asked)).state is OperationState.FAILED
        old.boot()
        await it.is_in(SHARED_POOL)
        assert not old.found().volumes

    run(story)


def test_move_with_a_snapshot_begins_again_after_a_reboot() -> None:
    async def story(bench: Bench) -> None:
        it = await scene(bench)
        await it.change(TakeSnapshot(vm_id=it.vm_id, name="one", quiesced=False, by=BY))
        asked = await it.ask(SHARED_POOL, SLOW)
        await bench.until(lambda: bool(it.node.state.domains[it.vm_id].copies))
        earlier = it.node.found().shared_volumes
        it.node.lose_power()
        it.node.boot()
        # libvirt's driver deletes no file that another one lies over.
        await bench.until(lambda: it.node.found().shared_volumes == earlier[:1], 60)
        await it.succeeds(asked)
        await it.is_in(SHARED_POOL)

    run(story)


def test_move_goes_on_if_the_guest_dies_in_a_call(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story(bench: Bench) -> None:
        it = await scene(bench)

        async def die(*_: object) -> bool:
            monkeypatch.undo()
            asyncio.get_running_loop().call_later(0.2, it.node.state.guest_crashes, it.vm_id)
            raise HypervisorError("Unable to read from monitor: Connection reset by peer")

        monkeypatch.setattr(MoveCopying, "begin_mirror", die)
        await it.succeeds(await it.ask(SHARED_POOL, SLOW))
        await it.is_in(SHARED_POOL)

    run(story)


def has_switched(it: Scene) -> bool:
    return it.node.state.domains[it.vm_id].disks["vda"].pool == SHARED_POOL


@pytest.mark.parametrize(
    ("moment", "pool"), [(lambda it: switches_pool(it.vm), LOCAL), (has_switched, SHARED_POOL)]
)
def test_vm_waits_for_a_node_that_is_lost_during_the_switch(
    moment: Callable[[Scene], bool], pool: str
) -> None:
    async def story(bench: Bench) -> None:
        it = await scene(bench)
        old, asked = it.node, await it.ask(SHARED_POOL)
        await bench.until(lambda: moment(it), look_s=0.0002)
        await lose(bench, old)
        await asyncio.sleep(60)
        assert it.node is old
        assert "only that node knows" in loss_blocker(
            it.vm, bench.judge.replay.nodes[it.vm.status.node or ""]
        )
        old.boot()
        ended = await bench.ended(asked)
        assert (ended.state is OperationState.SUCCEEDED) == (pool == SHARED_POOL)
        await it.is_in(pool)

    run(story)


def test_copy_that_an_earlier_agent_began_does_not_vouch_for_lower_files() -> None:
    async def story(bench: Bench) -> None:
        it = await scene(bench)
        await it.change(TakeSnapshot(vm_id=it.vm_id, name="one", quiesced=False, by=BY))
        asked, files = await it.ask(SHARED_POOL, SLOW), it.node.state.storage.pool(SHARED_POOL)
        await bench.until(lambda: it.vm.disks.move is not None)
        lower, top = (file.copy for file in it.vm.disks.move.files)
        await bench.until(lambda: top in files, 600)
        await asyncio.sleep(5)
        it.node.crash_agent()
        del files[lower]  # as by an agent in between, before libvirt has begun the copy
        it.node.start_agent()

        await it.succeeds(asked)

        await it.is_in(SHARED_POOL)

    run(story)


@pytest.mark.parametrize("is_stopped", [False, True])
def test_disk_does_not_switch_to_a_copy_that_was_deleted(is_stopped: bool) -> None:
    async def story(bench: Bench) -> None:
        it = await scene(bench)
        if is_stopped:
            await it.act(VmAction.STOP)
        asked, files = await it.ask(SHARED_POOL), it.node.state.storage.pool(SHARED_POOL)
        await bench.until(lambda: switches_pool(it.vm), look_s=0.0002)
        del files[it.vm.disks.move.files[-1].copy]  # as by a dead agent's late call

        assert (await bench.ended(asked)).error.code == "move_interrupted"

        if is_stopped:
            await it.act(VmAction.START)
        await it.is_in(LOCAL)

    run(story)


def is_paused(it: Scene) -> bool:
    return it.vm_id in it.node.found().paused


@pytest.mark.parametrize("moment", [lambda it: switches_pool(it.vm), is_paused, has_switched])
def test_guest_runs_on_after_its_agent_has_died_during_the_switch(
    moment: Callable[[Scene], bool],
) -> None:
    async def story(bench: Bench) -> None:
        it = await scene(bench)
        generation, asked = it.vm.status.generation, await it.ask(SHARED_POOL)
        await bench.until(lambda: moment(it), look_s=0.0002)
        it.node.crash_agent()
        it.node.start_agent()
        has_moved = (await bench.ended(asked)).state is OperationState.SUCCEEDED
        assert has_moved or moment is is_paused
        await it.is_in(SHARED_POOL if has_moved else LOCAL)
        assert it.vm.status.generation == generation

    run(story)


@pytest.mark.parametrize("stopped", [False, True])
def test_slow_copy_arrives_and_one_without_progress_fails(
    stopped: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def story(bench: Bench) -> None:
        it = await scene(bench)
        if stopped:
            await it.act(VmAction.STOP)
        await it.succeeds(await it.ask(SHARED_POOL, mib_per_s=4))
        monkeypatch.setattr(MoveCopying, "_note", lambda *_: None)
        monkeypatch.setattr(MoveCopying, "_note_share", lambda *_: None)
        ended = await bench.ended(await it.ask(LOCAL, mib_per_s=4), 600)
        assert ended.error is not None
        assert ended.error.code == "pool_silent"
        await it.is_in(SHARED_POOL)

    run(story)


@pytest.mark.parametrize("stopped", [False, True])
def test_restored_cluster_learns_of_moves_since_its_backup(stopped: bool) -> None:
    async def story(bench: Bench) -> None:
        it, disaster = await scene(bench), Disaster(bench)
        await it.change(TakeSnapshot(vm_id=it.vm_id, name="one", quiesced=False, by=BY))
        backup = await disaster.back_up()
        if stopped:
            await it.act(VmAction.STOP)
        for pool in (SHARED_POOL, LOCAL, SHARED_POOL):
            await it.succeeds(await it.ask(pool))
        await disaster.strike(backup)
        await disaster.until_recovered()
        await it.is_in(SHARED_POOL)
        assert vm_phase(it.vm) is VmPhase.RUNNING

    run(story)


def test_restore_of_the_cluster_ends_a_move_that_copies() -> None:
    async def story(bench: Bench) -> None:
        it, disaster = await scene(bench), Disaster(bench)
        await it.ask(SHARED_POOL, SLOW)
        await bench.until(lambda: bool(it.node.found().shared_volumes))
        backup = await disaster.back_up()
        await disaster.strike(backup)
        await disaster.until_recovered()
        await it.is_in(LOCAL)

    run(story)


def test_refusal_and_plan_have_every_reason_at_once() -> None:
    async def story(bench: Bench) -> None:
        it, context = await scene(bench), bench.cluster.context()
        assert [each.code for each in (await it.plan(LOCAL)).reasons] == ["same_pool"]
        await it.ask(SHARED_POOL, SLOW)
        share = SetShare(kind=POOL, object_id=pool_id("nvme"), tenants=(), by=BY)
        await context.execute(share)
        codes = ["other_tenants", "missing_pool", "disks_in_use"]
        assert [each.code for each in (await it.plan("nvme")).reasons] == codes
        with pytest.raises(MoveRefused) as refused:
            await it.ask("nvme")
        assert [each.code for each in refused.value.errors] == codes

    run(story)


def test_disk_that_moves_takes_its_room_in_the_new_pool() -> None:
    async def story(bench: Bench) -> None:
        await bench.cluster.start()
        await bench.cluster.until_ready()
        pools = next(iter(bench.cluster.nodes.values())).state.facts.pools
        size_gib = int(min(each.capacity_gib for each in pools) * 0.6)
        disks = (DiskSpec(name="root", size_gib=size_gib),)
        it = Scene(bench, await bench.make(disks=disks))
        await it.ask(SHARED_POOL, SLOW)
        snapshot = await bench.cluster.context().snapshots.now(bench.cluster.context().offload)
        node = snapshot.nodes[it.vm.status.node or ""]
        assert snapshot.promised_gib(node, SHARED_POOL) == size_gib
        assert snapshot.promised_gib(node, LOCAL) == size_gib

    run(story)


def test_move_into_a_pool_without_room_is_refused() -> None:
    async def story(bench: Bench) -> None:
        await bench.cluster.start()
        await bench.cluster.until_ready()
        pools = {
            each.name: each for each in next(iter(bench.cluster.nodes.values())).state.facts.pools
        }
        full = DiskSpec(
            name="full", size_gib=int(pools[SHARED_POOL].capacity_gib), pool=SHARED_POOL
        )
        it = Scene(bench, await bench.make(disks=(DiskSpec(name="root", size_gib=2), full)))
        with pytest.raises(MoveRefused) as refused:
            await it.ask(SHARED_POOL)
        assert [each.code for each in refused.value.errors] == ["no_room"]

    run(story)


def test_refusals_name_the_fault_of_a_pool_instead_of_its_space() -> None:
    async def story(bench: Bench) -> None:
        it = await scene(bench)
        state, fault = it.node.state, "storage pool 'shared' does not respond"
        state.facts = replace(state.facts, pool_faults={SHARED_POOL: fault})
        state.storage.free_gib = lambda _: 0.0  # as the real driver reports it
        await asyncio.sleep(90)
        with pytest.raises(MoveRefused) as refused:
            await it.ask(SHARED_POOL)
        assert [error.message for error in refused.value.errors] == [fault]
        with pytest.raises(StateConflict, match=fault):
            await check_capacity(bench.cluster.context(), ADMIN, it.vm, SHARED_POOL, 1)

    run(story)


def test_move_waits_for_the_end_of_an_upgrade() -> None:
    async def story(bench: Bench) -> None:
        it = await scene(bench)
        for request in (it.ask, it.plan):
            with pytest.raises(UpgradeUnfinished):
                await request(SHARED_POOL)

    run(story, schema_level=HARDWARE_LEVEL)

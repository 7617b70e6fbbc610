"""Tests moves of disks, moves of stopped VMs and clones against each other and other work."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from controlplane.commands.resources.volumes import CreateVolume
from controlplane.commands.vm.disks import AttachVolume
from controlplane.commands.vm.snapshots import TakeSnapshot
from controlplane.services.history.operations import cancel_operation
from controlplane.services.node.lost_nodes import plan_lost_node, remove_lost_node
from controlplane.services.vm.vms import delete_vm
from shared.derived.states import VmAction
from shared.derived.vm_properties import switches_pool
from shared.errors import PoolSilent
from tests.sim.bench import ADMIN, Bench, run
from tests.sim.components.node import SHARED_POOL
from tests.sim.disaster import Disaster
from tests.sim.kept_backups import contents, write
from tests.sim.observers.events import DeleteAsked
from tests.worlds.sim import clones as sim_clones
from tests.worlds.sim.disk_moves import BY, LOCAL, NAME, SLOW, WRITTEN, Scene, scene
from tests.worlds.sim.drain import refuse, replace_call
from tests.worlds.sim.node_loss import lose


async def snapshot(it: Scene) -> None:
    await it.change(TakeSnapshot(vm_id=it.vm_id, name="one", quiesced=False, by=BY))


async def attach(it: Scene, pool: str) -> None:
    volume_id = await it.bench.cluster.context().execute(
        CreateVolume(
            name="data", tenant=it.vm.tenant, size_gib=1, pool=pool, protected=False, by=BY
        )
    )
    await it.change(AttachVolume(vm_id=it.vm_id, volume_id=volume_id, disk="data", by=BY))


async def delete(it: Scene) -> None:
    it.bench.cluster.observe(DeleteAsked(it.vm_id))
    await it.succeeds(await delete_vm(it.bench.cluster.context(), ADMIN, NAME))


def test_disk_with_a_snapshot_arrives_after_its_agent_died_during_the_last_file() -> None:
    async def story(bench: Bench) -> None:
        it = await scene(bench)
        await snapshot(it)
        await it.act(VmAction.STOP)
        asked = await it.ask(SHARED_POOL, SLOW)
        await bench.until(lambda: len(it.node.found().shared_volumes) == 2)
        it.node.crash_agent()
        it.node.start_agent()
        await it.succeeds(asked)
        await it.is_in(SHARED_POOL)

    run(story)


def test_copy_from_before_a_start_with_virsh_is_not_used(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story(bench: Bench) -> None:
        it = await scene(bench)
        await it.act(VmAction.STOP)
        asked, state = await it.ask(SHARED_POOL, SLOW), it.node.state
        await bench.until(lambda: bool(state.storage.unflushed), look_s=0.0002)
        with monkeypatch.context() as unjudged:  # the judge knows no start without a permit
            unjudged.setattr(type(bench.judge), "take", lambda *_: None)
            state.domains[it.vm_id].start()
        write(it.node, it.vm, {3: 30})
        # The node copies again, unless the switch comes first: then it refuses that.
        error = (await bench.ended(asked, 600)).error
        assert error is None or error.code == "move_interrupted"
        await it.is_in("default" if error else SHARED_POOL, WRITTEN | {3: 30})

    run(story)


def test_vm_that_is_deleted_while_its_node_is_lost_during_the_switch_leaves_no_file() -> None:
    async def story(bench: Bench) -> None:
        it = await scene(bench)
        old = it.node
        await it.ask(SHARED_POOL)
        await bench.until(lambda: switches_pool(it.vm), look_s=0.0002)
        await lose(bench, old)
        await delete(it)
        old.boot()
        await bench.until(lambda: not bench.judge.replay.vms)
        assert (old.found().volumes, old.found().shared_volumes) == ((), ())

    run(story)


@pytest.mark.parametrize(("source", "pool"), [(LOCAL, SHARED_POOL), (SHARED_POOL, LOCAL)])
def test_volume_keeps_its_shared_files_if_its_node_is_lost_for_good_during_the_switch(
    source: str, pool: str
) -> None:
    async def story(bench: Bench) -> None:
        it, context = await scene(bench, SHARED_POOL), bench.cluster.context()
        await attach(it, source)
        write(it.node, it.vm, WRITTEN)
        old, asked = it.node, await it.ask(pool, disk="data")
        await bench.until(lambda: switches_pool(it.vm), look_s=0.0002)
        if pool == SHARED_POOL:  # a simulated copy gets its data with the switch
            disks = old.state.domains[it.vm_id].disks
            await bench.until(lambda: disks["vdb"].pool == pool, look_s=0.0002)
        await lose(bench, old)
        await it.act(VmAction.STOP)
        await remove_lost_node(context, ADMIN, old.name)
        await bench.until(lambda: asked.id in bench.judge.replay.finished)
        await it.act(VmAction.START)
        assert contents(it.node, it.vm) == {"root": WRITTEN, "data": WRITTEN}

    run(story)


@pytest.mark.parametrize(("source", "pool"), [(LOCAL, SHARED_POOL), (SHARED_POOL, LOCAL)])
def test_vm_keeps_its_shared_files_if_its_node_is_lost_for_good_during_the_switch(
    source: str, pool: str
) -> None:
    async def story(bench: Bench) -> None:
        it, context = await scene(bench, source), bench.cluster.context()
        old, asked = it.node, await it.ask(pool)
        await bench.until(lambda: switches_pool(it.vm), look_s=0.0002)
        if pool == SHARED_POOL:  # a simulated copy gets its data with the switch
            disks = old.state.domains[it.vm_id].disks
            await bench.until(lambda: disks["vda"].pool == pool, look_s=0.0002)
        await lose(bench, old)
        await it.act(VmAction.STOP)

        plan = await plan_lost_node(context, ADMIN, old.name)
        assert [vm.action for vm in plan.vms] == ["move"]
        assert [(loss.kind, loss.name) for loss in plan.losses] == [("newest data", "web-1/root")]
        await remove_lost_node(context, ADMIN, old.name)
        await bench.until(lambda: asked.id in bench.judge.replay.finished)
        await it.act(VmAction.START)
        assert contents(it.node, it.vm) == {"root": WRITTEN}

    run(story)


def test_vm_starts_on_another_node_while_the_pool_of_its_abandoned_copy_hangs() -> None:
    async def story(bench: Bench) -> None:
        it = await scene(bench, SHARED_POOL)
        await it.act(VmAction.STOP)
        old, asked = it.node, await it.ask(LOCAL, SLOW)
        await bench.until(lambda: bool(old.found().volumes))

        async def hang(*args: object) -> None:
            raise PoolSilent("the pool does not answer")

        repair = replace_call(old, "delete_volume", hang)
        await cancel_operation(bench.cluster.context(), ADMIN, asked.id)
        await bench.ended(asked)
        await it.succeeds(await bench.migrate())
        await it.act(VmAction.START)
        repair()
        await it.is_in(SHARED_POOL)
        assert not old.found().volumes

    run(story)


def test_vm_is_deleted_although_the_pool_of_its_abandoned_copy_was_removed() -> None:
    async def story(bench: Bench) -> None:
        it = await scene(bench, SHARED_POOL)
        asked, state = await it.ask(LOCAL, SLOW), it.node.state
        await bench.until(lambda: bool(it.node.found().volumes))
        others = tuple(each for each in state.facts.pools if each.name != LOCAL)
        state.facts = replace(state.facts, pools=others)
        del state.pools[LOCAL]
        await cancel_operation(bench.cluster.context(), ADMIN, asked.id)
        await bench.ended(asked)
        await delete(it)

    run(story)


def test_restore_of_the_cluster_frees_a_vm_that_never_ran_from_its_migration() -> None:
    async def story(bench: Bench) -> None:
        await bench.cluster.start()
        await bench.cluster.until_ready()
        for each in bench.cluster.nodes.values():
            replace_call(each, "start", refuse)
        vm_id = (await bench.begin_making(disks=sim_clones.DISKS[:1])).target
        await bench.until(lambda: any(x.status.crashes for x in bench.judge.replay.vms.values()))
        it, disaster = Scene(bench, vm_id), Disaster(bench)
        await it.act(VmAction.STOP)
        await attach(it, LOCAL)
        sim_clones.copy_slowly(bench)
        await bench.migrate()
        await disaster.strike(await disaster.back_up())
        await disaster.until_recovered()
        assert it.vm.status.backup is None

    run(story)


@pytest.mark.parametrize("stopped", [False, True])
def test_original_keeps_its_later_writes_in_a_cluster_restored_from_during_its_clone(
    stopped: bool,
) -> None:
    async def story(bench: Bench) -> None:
        await sim_clones.original(bench, stopped=True)
        sim_clones.copy_slowly(bench)
        disaster, cloning = Disaster(bench), await sim_clones.clone(bench)
        await sim_clones.until_step(bench, cloning, "copy")
        backup = await disaster.back_up()
        await sim_clones.succeeds(bench, cloning)
        await sim_clones.act(bench, VmAction.START)
        sim_clones.guest_writes(bench, sim_clones.LATER)
        if stopped:
            await sim_clones.act(bench, VmAction.STOP)
        await disaster.strike(backup)
        await disaster.until_recovered()
        await bench.until(lambda: not sim_clones.vm(bench).disks.snapshots)
        if stopped:
            await sim_clones.act(bench, VmAction.START)
        assert sim_clones.has(bench, NAME, sim_clones.BEFORE | sim_clones.LATER)

    run(story)


def test_stopped_vm_keeps_its_data_through_moves_and_clones_without_a_start() -> None:
    async def story(bench: Bench) -> None:
        it = await scene(bench)
        await snapshot(it)
        await it.act(VmAction.STOP)
        for name, pool in (("a", SHARED_POOL), ("b", LOCAL)):
            await it.succeeds(await bench.migrate())
            await bench.settled()
            await it.succeeds(await it.ask(pool))
            await it.succeeds(await sim_clones.clone(bench, name, start=False))
            await it.succeeds(await bench.migrate(name))
        for name in (NAME, "a", "b"):
            await sim_clones.act(bench, VmAction.START, name)
            assert sim_clones.has(bench, name, WRITTEN)
        await bench.settled()

    run(story)


def test_vm_with_a_newer_file_than_its_restored_record_and_no_domain_is_not_cloned() -> None:
    async def story(bench: Bench) -> None:
        it, disaster = await scene(bench), Disaster(bench)
        await it.act(VmAction.STOP)
        backup = await disaster.back_up()
        await snapshot(it)
        await it.act(VmAction.START)
        write(it.node, it.vm, {3: 30})
        await it.act(VmAction.STOP)
        await it.succeeds(await bench.migrate())
        await asyncio.sleep(5)
        it.node.record_copies.write(it.vm.id, b"damaged")  # It would name the newer file.
        await disaster.strike(backup)
        await disaster.until_recovered()
        ended = await bench.ended(await sim_clones.clone(bench))
        assert ended.error is not None
        assert (ended.error.code, it.vm.disks.snapshots) == ("disks_refused", ())

    run(story)

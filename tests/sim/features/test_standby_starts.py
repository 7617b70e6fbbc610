"""Starts from standbys: by themselves or on request, and what becomes of the old disks."""

from __future__ import annotations

import asyncio

import pytest

from controlplane.features.standbys.services.standbys import STANDBYS
from controlplane.features.standbys.services.starts import StandbyStartOrder, start_from_standby
from controlplane.services.cluster.capacity import get_capacity
from controlplane.services.node.lost_nodes import remove_lost_node
from controlplane.services.resources.named_resources import delete_item
from controlplane.services.schemas.requests import MigrateOrder, NewSnapshot
from controlplane.services.vm.disks import remove_disk, take_snapshot
from controlplane.services.vm.migrations import migrate_vm
from controlplane.services.vm.vms import act_on_vm, delete_vm
from shared.derived.states import VmAction
from shared.derived.vm_properties import PLACED, condition
from shared.errors import StateConflict
from shared.model import DiskSpec, OperationState
from shared.parts.node_power import NodeLoss
from shared.parts.spec_parts import HaSpec
from shared.records.standbys import INTERVALS_MAX
from tests.sim.bench import ADMIN
from tests.sim.observers.events import DeleteAsked
from tests.sim.standby_bench import EVERY_S, LOCAL, StandbyBench, run
from tests.worlds.sim.fencing import BACK_LIMIT_S, cut_off, give_devices
from tests.worlds.sim.node_loss import RESTART_LIMIT_S, confirm, until_silent
from tests.worlds.sim.standby_starts import MIXED, attach_new_volume, delete_salvaged


def why_it_waits(bench: StandbyBench) -> str:
    placed = condition(bench.vm, PLACED)
    assert placed is not None
    assert not placed.status
    return placed.message


@pytest.mark.parametrize("disks", [LOCAL, MIXED], ids=["local", "local and shared"])
@pytest.mark.parametrize("snapshot", [False, True], ids=["plain", "with a snapshot"])
def test_vm_restarts_from_its_copy_and_its_old_node_keeps_the_missing_minutes(
    disks: tuple[DiskSpec, ...], snapshot: bool
) -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect(disks, on_node_loss="restart")
        context = bench.cluster.context()
        if snapshot:
            await bench.succeeds(take_snapshot(context, ADMIN, "web-1", NewSnapshot(name="s")))
        bench.witness.write()
        copy, copied = await bench.next_copy(), bench.data()
        bench.witness.write()
        newest = bench.data()
        old = await bench.lose_node()
        await bench.until_running_beside(old, RESTART_LIMIT_S)
        assert bench.data() == copied != newest
        start = bench.vm.status.standby_start
        assert start is not None
        assert copy.at == start.missing_from < start.missing_until
        old.boot()
        await bench.settled()
        assert bench.salvaged_data() == newest
        assert all(each.protected for each in bench.replay.volumes.values())
        await bench.next_copy()

    run(story)


def test_node_with_local_disks_is_switched_off_only_for_a_standby_that_restarts() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.begin()
        await give_devices(bench)
        old, context = bench.node, bench.cluster.context()
        assert (await get_capacity(context, ADMIN)).cannot_lose_count == 1
        await bench.add_standby(on_node_loss="restart")
        await bench.next_copy()
        await asyncio.sleep(20)
        assert (await get_capacity(context, ADMIN)).cannot_lose_count == 0
        cut_off(bench, [old.name], [*bench.cluster.nodes, *bench.cluster.replicas])
        await bench.until_running_beside(old, BACK_LIMIT_S)
        assert not old.found().running

    run(story)


def test_node_is_left_on_when_its_standby_waits_for_the_owner() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect()
        await give_devices(bench)
        await asyncio.sleep(20)
        cut_off(bench, [bench.node.name], [*bench.cluster.nodes, *bench.cluster.replicas])
        await asyncio.sleep(300)
        assert bench.vm_id in bench.node.found().running

    run(story)


def test_vm_waits_by_default_and_starts_from_the_copy_that_its_owner_chooses() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect()
        first, copied = bench.copies[0], bench.data()
        bench.witness.write()
        await bench.next_copy()
        old = await bench.lose_node()
        await asyncio.sleep(60)
        assert "novacron standby start web-1" in why_it_waits(bench)
        with pytest.raises(StateConflict, match="have copies of their disks"):
            await remove_lost_node(bench.cluster.context(), ADMIN, old.name)
        await bench.start_from(first)
        assert bench.data() == copied
        old.boot()
        await bench.settled()

    run(story)


def test_copies_outlive_their_standby_while_the_node_of_their_vm_is_away() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect()
        copied = bench.data()
        await bench.lose_node()
        await delete_item(bench.cluster.context(), ADMIN, STANDBYS, "shops")
        await asyncio.sleep(30)
        await bench.start_from()
        assert bench.data() == copied

    run(story)


def test_no_vm_starts_from_a_copy_while_its_node_is_only_silent() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect(on_node_loss="restart")
        old = bench.node
        old.lose_power()
        await until_silent(bench, old)
        with pytest.raises(StateConflict, match="not confirmed off"):
            await bench.start_from()
        await asyncio.sleep(300)
        assert bench.node is old

    run(story)


def test_vm_waits_when_its_copy_is_too_old_at_the_proof() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect(on_node_loss="restart")
        old = bench.node
        old.lose_power()
        await asyncio.sleep(INTERVALS_MAX * EVERY_S + 1)
        await confirm(bench, old)
        await asyncio.sleep(60)
        assert "older than 4 replication intervals" in why_it_waits(bench)

    run(story)


def test_wish_of_the_vm_to_wait_wins_over_its_standby() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.begin(ha=HaSpec(on_node_loss=NodeLoss.WAIT))
        await bench.add_standby(on_node_loss="restart")
        await bench.next_copy()
        await bench.lose_node()
        await asyncio.sleep(60)
        assert "ha.on_node_loss" in why_it_waits(bench)

    run(story)


def test_stopped_vm_loses_nothing_however_old_its_last_copy_is() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect(on_node_loss="restart")
        context = bench.cluster.context()
        bench.witness.write()
        await bench.succeeds(act_on_vm(context, ADMIN, "web-1", VmAction.STOP))
        await bench.next_copy()
        newest = bench.data()
        await asyncio.sleep(10 * EVERY_S)
        await bench.lose_node()
        await bench.succeeds(act_on_vm(context, ADMIN, "web-1", VmAction.START))
        start = bench.vm.status.standby_start
        assert start is not None
        assert (bench.data(), start.missing_from) == (newest, start.missing_until)

    run(story)


def test_guest_of_a_node_that_was_never_off_ends_before_its_disk_becomes_a_volume() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect(on_node_loss="restart")
        old, replicas = bench.node, list(bench.cluster.replicas)
        cut_off(bench, [old.name], replicas)
        await until_silent(bench, old)
        await confirm(bench, old)
        await bench.until_running_beside(old, RESTART_LIMIT_S)
        bench.witness.write()
        newest = bench.witness.moment(old.name, [*old.state.domains[bench.vm_id].disks.values()])
        for replica in replicas:
            bench.cluster.network.heal(old.name, replica)
            bench.cluster.network.heal(replica, old.name)
        await bench.settled()
        assert not old.found().running
        assert bench.salvaged_data() == newest

    run(story)


def test_vm_moves_back_only_after_its_old_disks_were_deleted() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect(on_node_loss="restart")
        old, context = await bench.lose_node(), bench.cluster.context()
        await bench.until_running_beside(old, RESTART_LIMIT_S)
        old.boot()
        await bench.settled()
        back = MigrateOrder(destination=old.name)
        refused = await bench.ended(await migrate_vm(context, ADMIN, "web-1", back))
        assert refused.error is not None
        assert any("delete the volumes" in each.message for each in refused.error.errors)
        await delete_salvaged(bench)
        await bench.succeeds(migrate_vm(context, ADMIN, "web-1", back))
        await bench.settled()

    run(story)


def test_two_nodes_take_turns_and_keep_the_disks_of_each_loss() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect(on_node_loss="restart")
        for _ in range(3):
            copied = bench.data()
            bench.witness.write()
            old = await bench.lose_node()
            await bench.until_running_beside(old, RESTART_LIMIT_S)
            assert bench.data() == copied
            old.boot()
            await bench.next_copy()
        bench.cluster.observe(DeleteAsked(bench.vm_id))
        await bench.succeeds(delete_vm(bench.cluster.context(), ADMIN, "web-1"))
        await bench.settled()
        assert len(bench.replay.volumes) == 3

    run(story, nodes=2)


def test_volume_goes_on_from_the_copy_unless_it_was_attached_after_that() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.begin()
        await attach_new_volume(bench, "early")
        bench.witness.write()
        await bench.add_standby(every_s=600)
        await bench.next_copy()
        copied = bench.data()
        bench.keeper.crash_agent()
        await attach_new_volume(bench, "late")
        old = await bench.lose_node()
        bench.keeper.start_agent()
        await bench.start_from()
        assert bench.data() == copied
        volumes = {each.name: each for each in bench.replay.volumes.values()}
        assert (volumes["early"].vm, volumes["early"].node) == (bench.vm_id, bench.vm.status.node)
        assert (volumes["late"].vm, bench.replay.names[volumes["late"].node]) == (None, old.name)

    run(story)


def test_disks_are_salvaged_when_the_node_dies_before_it_makes_a_snapshot() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect(on_node_loss="restart")
        bench.witness.write()
        old, newest = bench.node, bench.data()
        old.lose_power()
        begun = await take_snapshot(bench.cluster.context(), ADMIN, "web-1", NewSnapshot(name="s"))
        await until_silent(bench, old)
        await confirm(bench, old)
        await bench.until_running_beside(old, RESTART_LIMIT_S)
        assert (await bench.ended(begun)).state is OperationState.FAILED
        old.boot()
        await bench.settled()
        assert bench.salvaged_data() == newest

    run(story)


def test_copy_that_lacks_a_file_is_struck_and_the_one_before_it_starts() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect()
        copied = bench.data()
        bench.witness.write()
        broken = await bench.next_copy()
        await bench.lose_node()
        (name,) = (each for each in bench.files_of_standbys() if broken.id in each)
        bench.keeper.state.storage.delete_volume("default", name)
        start = start_from_standby(bench.cluster.context(), ADMIN, "web-1", StandbyStartOrder())
        ended = await bench.ended(await start)
        assert ended.error is not None
        assert ended.error.code == "disk_missing"
        await bench.start_from()
        assert bench.data() == copied

    run(story)


def test_disk_whose_removal_is_pending_is_salvaged_and_deleted_with_its_volume() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect((*LOCAL, DiskSpec(name="data", size_gib=1)))
        context, old = bench.cluster.context(), bench.node
        await bench.succeeds(act_on_vm(context, ADMIN, "web-1", VmAction.STOP))
        old.lose_power()
        await remove_disk(context, ADMIN, "web-1", "data")
        await until_silent(bench, old)
        await confirm(bench, old)
        await bench.start_from()
        bench.witness.write()
        old.boot()
        await bench.settled()
        await delete_salvaged(bench)
        await bench.settled()
        assert not [name for name in old.found().volumes if name.startswith(f"{bench.vm_id}-")]

    run(story)

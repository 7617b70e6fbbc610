"""Standbys beside other things: restores of the cluster, moves, deletions, unmounted pools."""

from __future__ import annotations

import asyncio
from collections import Counter

import pytest

from agent.standby.series import SeriesStore
from controlplane.features.backups.schemas import NewBackup, RestoreInto, RestoreOrder
from controlplane.features.backups.services.backup_requests import back_up_vm
from controlplane.features.backups.services.restores import restore_backup
from controlplane.features.standbys.reconcilers.transfers import TIDIED_OF_NODE_MAX
from controlplane.features.standbys.services.standbys import NewStandby, create_standby
from controlplane.features.undelete.services.node_checks import UndeleteOrder, VmUndeleteOrder
from controlplane.features.undelete.services.requests import (
    purge_volume,
    undelete_vm,
    undelete_volume,
)
from controlplane.services.node.nodes import remove_node
from controlplane.services.schemas.requests import (
    DeletionQuery,
    DryRunQuery,
    MigrateOrder,
    NewSnapshot,
)
from controlplane.services.vm.disk_moves import DiskMoveOrder, move_disk
from controlplane.services.vm.disks import take_snapshot
from controlplane.services.vm.displaced import LocateOrder, locate_vm
from controlplane.services.vm.migrations import migrate_vm
from controlplane.services.vm.vms import act_on_vm, delete_vm
from controlplane.services.vm.volumes import (
    AttachOrder,
    attach_volume,
    delete_volume,
    detach_volume,
)
from shared.derived.states import VmAction
from shared.derived.vm_properties import switches_pool
from shared.errors import StateConflict
from shared.messages.standby_orders import KeepCopies, StandbyJobState
from shared.model import DiskSpec, Power
from shared.records.backups import BackupSeries
from tests.sim.bench import ADMIN
from tests.sim.components.node import SHARED_POOL
from tests.sim.disaster import Disaster
from tests.sim.observers.events import DeleteAsked
from tests.sim.standby_bench import LOCAL, StandbyBench, run
from tests.sim.virtual_loop import true_time_s
from tests.sim.workloads.backups import TARGETS, add_vault
from tests.worlds.sim.node_loss import RESTART_LIMIT_S, confirm
from tests.worlds.sim.standby_seams import unmounted
from tests.worlds.sim.standby_starts import MIXED, attach_new_volume, delete_salvaged


@pytest.mark.parametrize("disks", [LOCAL, MIXED], ids=["local", "local and shared"])
def test_restore_follows_a_vm_that_has_started_from_its_standby_since(
    disks: tuple[DiskSpec, ...],
) -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect(disks, on_node_loss="restart")
        disaster = Disaster(bench)
        backup = await disaster.back_up()
        old = await bench.lose_node()
        await bench.until_running_beside(old, RESTART_LIMIT_S)
        old.boot()
        await bench.settled()
        bench.witness.write()
        newest, started = bench.data(), bench.vm.spec.disks
        await disaster.strike(backup)
        await disaster.until_recovered()
        assert (bench.vm.spec.disks, bench.data()) == (started, newest)
        await bench.next_copy()
        await asyncio.sleep(20)
        assert bench.data() == newest

    run(story)


def test_restore_holds_a_vm_that_was_stopped_after_a_start_from_its_standby() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect(on_node_loss="restart")
        disaster, context = Disaster(bench), bench.cluster.context
        backup = await disaster.back_up()
        old = await bench.lose_node()
        await bench.until_running_beside(old, RESTART_LIMIT_S)
        old.boot()
        await bench.settled()
        bench.witness.write()
        newest = bench.data()
        await bench.succeeds(act_on_vm(context(), ADMIN, "web-1", VmAction.STOP))
        await disaster.strike(backup)
        await disaster.until_recovered()
        with pytest.raises(StateConflict, match="start from a standby copy"):
            await act_on_vm(context(), ADMIN, "web-1", VmAction.START)
        await locate_vm(context(), ADMIN, "web-1", LocateOrder(node=bench.node.name))
        await bench.succeeds(act_on_vm(context(), ADMIN, "web-1", VmAction.START))
        assert bench.data() == newest

    run(story)


def test_no_vm_starts_from_a_copy_while_a_restore_cannot_locate_it() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect(on_node_loss="restart")
        await asyncio.sleep(1)  # until the captured files are deleted
        disaster, old, files = Disaster(bench), bench.node, bench.files_of_standbys()
        backup = await disaster.back_up()
        old.lose_power()
        await disaster.strike(backup)
        await asyncio.sleep(60)
        await confirm(bench, old)
        await disaster.until_recovered()
        with pytest.raises(StateConflict, match="after the cluster restore"):
            await bench.start_from()
        assert bench.files_of_standbys() == files

    run(story)


def test_copies_stay_when_the_node_dies_while_the_disk_changes_to_a_shared_pool() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect()
        copied, order = bench.data(), DiskMoveOrder(pool=SHARED_POOL)
        await move_disk(bench.cluster.context(), ADMIN, "web-1", "root", order)
        await bench.until(lambda: switches_pool(bench.vm), look_s=0.0002)
        old = await bench.lose_node()
        await bench.start_from()
        assert bench.data() == copied
        old.boot()
        await bench.settled()

    run(story)


def test_salvaged_volume_waits_for_a_pool_that_is_not_mounted_yet() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect(on_node_loss="restart")
        await asyncio.sleep(1)  # until the captured files are deleted
        bench.witness.write()
        newest = bench.data()
        old = await bench.lose_node()
        await bench.until_running_beside(old, RESTART_LIMIT_S)
        with unmounted(old):
            old.boot()
            await asyncio.sleep(60)
        assert bench.vm.status.salvaged
        await bench.settled()
        assert bench.salvaged_data() == newest

    run(story)


def test_salvaged_volume_can_be_deleted_when_its_node_has_returned_without_its_files() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect(on_node_loss="restart")
        old = await bench.lose_node()
        await bench.until_running_beside(old, RESTART_LIMIT_S)
        old.state.storage.pools["default"].clear()
        old.boot()
        await asyncio.sleep(60)
        await delete_salvaged(bench)
        assert not bench.replay.volumes

    run(story)


def test_copies_are_not_struck_while_their_pool_is_not_mounted() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect(on_node_loss="restart")
        copied = bench.data()
        with unmounted(bench.keeper):
            old = await bench.lose_node()
            await asyncio.sleep(200)
            assert bench.copies
        await bench.until_running_beside(old, 200)
        assert bench.data() == copied

    run(story)


def test_node_is_not_removed_with_the_copies_of_a_vm_whose_own_node_is_away() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect()
        keeper, context = bench.keeper, bench.cluster.context()
        old = await bench.lose_node()
        with pytest.raises(StateConflict, match="may be the only remaining data"):
            await remove_node(context, ADMIN, keeper.name)
        old.boot()
        await bench.settled()
        await remove_node(context, ADMIN, keeper.name)

    run(story)


def test_vm_that_migrates_right_after_its_start_leaves_no_file_of_its_copies() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.protect(on_node_loss="restart")
        bench.witness.write()
        await bench.next_copy()
        old = await bench.lose_node()
        await bench.until_running_beside(old, RESTART_LIMIT_S)
        await bench.succeeds(migrate_vm(bench.cluster.context(), ADMIN, "web-1", MigrateOrder()))
        old.boot()
        await bench.settled()

    run(story)


def test_salvaged_volumes_migrate_with_another_vm_and_leave_no_file() -> None:
    async def story(bench: StandbyBench) -> None:
        await bench.begin()
        await attach_new_volume(bench, "data")
        bench.witness.write()
        context = bench.cluster.context()
        await bench.succeeds(take_snapshot(context, ADMIN, "web-1", NewSnapshot(name="s")))
        await bench.add_standby(on_node_loss="restart")
        await bench.next_copy()
        old = await bench.lose_node()
        await bench.until_running_beside(old, RESTART_LIMIT_S)
        old.boot()
        await bench.settled()
        await bench.create_on(old.name, "rescue", ("default",), Power.RUNNING)
        for each in bench.vm.status.salvaged:
            await bench.succeeds(
                attach_volume(context, ADMIN, each.volume, AttachOrder(vm="rescue"))
            )
        await asyncio.sleep(20)
        await bench.succeeds(migrate_vm(context, ADMIN, "rescue", MigrateOrder()))
        assert not [name for name in old.found().volumes if not name.startswith("standby-series-")]

    run(story)


def test_new_leader_has_a_node_tidy_a_few_series_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    first_asked_s: dict[str, int] = {}
    keep, count = SeriesStore.keep, TIDIED_OF_NODE_MAX + 2

    async def noted(keeper: SeriesStore, order: KeepCopies) -> StandbyJobState:
        first_asked_s.setdefault(order.series, int(2 * true_time_s()))
        return await keep(keeper, order)

    async def story(bench: StandbyBench) -> None:
        await bench.begin()
        await bench.add_standby(every_s=600)
        for name in (f"db-{number}" for number in range(count - 1)):
            await bench.create_on(bench.node.name, name, ("default",), Power.STOPPED)
            await create_standby(bench.cluster.context(), ADMIN, NewStandby(name=name, vm=name))
        await bench.until(lambda: len(bench.copies) == count)
        await asyncio.sleep(10)
        monkeypatch.setattr(SeriesStore, "keep", noted)
        for replica in bench.cluster.replicas.values():
            replica.crash()
            replica.start()
        await bench.until(lambda: len(first_asked_s) == count)
        assert max(Counter(first_asked_s.values()).values()) <= TIDIED_OF_NODE_MAX

    run(story, nodes=2)


async def fail_over_with_volume(bench: StandbyBench):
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
        standby_files, context = await fail_over_with_volume(bench), bench.cluster.context()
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
        standby_files, context = await fail_over_with_volume(bench), bench.cluster.context()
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


def test_salvaged_volume_takes_the_file_of_an_interrupted_restore_with_it():
    async def story(bench):
        await bench.protect(LOCAL, on_node_loss="restart")
        context, old = bench.cluster.context(), bench.node
        await add_vault(bench.cluster)
        await bench.succeeds(back_up_vm(context, ADMIN, "web-1", NewBackup(target=TARGETS[0])))
        await bench.succeeds(act_on_vm(context, ADMIN, "web-1", VmAction.STOP))
        (series,) = context.state.all_of(BackupSeries)
        earlier, over = set(old.found().volumes), RestoreOrder(into=RestoreInto.SAME_VM)
        await restore_backup(context, ADMIN, series.record.backups[-1].id, over)
        await bench.until(lambda: set(old.found().volumes) - earlier)
        await bench.lose_node()
        await bench.until(lambda: bool(bench.vm.disks.discarded))
        await bench.start_from()
        old.boot()
        await asyncio.sleep(30)
        await delete_salvaged(bench)
        await bench.until(lambda: not any(n.startswith(bench.vm_id) for n in old.found().volumes))

    run(story, backups=True)

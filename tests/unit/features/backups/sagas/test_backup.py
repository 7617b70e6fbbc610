"""Tests backups of VMs, from their request to the index, and what may go wrong in each step."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest
from msgspec.structs import replace

from controlplane.commands.sagas import CancelOperation
from controlplane.commands.vm.disks import GrowDisk
from controlplane.commands.vm.migration_requests import RequestMigration
from controlplane.commands.vm.snapshots import RevertVm, TakeSnapshot
from controlplane.commands.vm.vms import ActOnVm, DeleteVm
from controlplane.features.backups.commands.backup_index import ForgetBackup, Source
from controlplane.sagas.migrate import MIGRATION
from shared.derived.states import VmAction
from shared.errors import StateConflict
from shared.model import ObservedPower, OperationState
from shared.parts.cluster.settings import BackupSlots
from shared.parts.disk_moves import PivotRequest, PivotResult
from shared.records.backups import BackupMode, checkpoint_name
from shared.records.cluster import Cluster
from tests.worlds.core.world import BORN, CELL, USER
from tests.worlds.features.backup_saga_world import OTHER_TARGET, ROOT, TARGET, BackupWorld

pytestmark = pytest.mark.virtual_clock


def reason(world: BackupWorld) -> str:
    failure = world.series().failure
    return "" if failure is None else failure.detail


async def test_the_second_backup_reads_what_has_changed() -> None:
    world = BackupWorld()
    assert (await world.back_up()).state is OperationState.SUCCEEDED
    first = world.newest()
    assert (first.mode, first.why_full, first.quiesced) == (BackupMode.FULL, "", True)

    world.write(2, 9)
    assert (await world.back_up()).state is OperationState.SUCCEEDED

    second = world.newest()
    assert (second.mode, second.why_full) == (BackupMode.INCREMENTAL, "")
    assert second.read_bytes < first.read_bytes
    assert world.restored() == world.blocks
    assert world.vm(world.db).status.backup is None
    # The checkpoint of the first one has gone, after the vault had the second.
    assert list(world.marks) == [checkpoint_name(second.id)]


async def test_each_target_goes_on_from_its_own_backup() -> None:
    world = BackupWorld()
    await world.back_up()
    world.write(4)
    await world.back_up(OTHER_TARGET)
    world.write(5)
    await world.back_up()
    await world.back_up(OTHER_TARGET)

    assert world.newest().mode is BackupMode.INCREMENTAL
    assert world.newest(OTHER_TARGET).mode is BackupMode.INCREMENTAL
    assert world.restored() == world.restored(OTHER_TARGET) == world.blocks
    assert world.vault.wrong == []


async def test_full_backup_is_made_with_its_reason_when_changes_are_unknown() -> None:
    world = BackupWorld()
    await world.back_up()

    world.marks.clear()  # QEMU was killed
    await world.back_up()
    assert (world.newest().mode, world.newest().why_full) == (BackupMode.FULL, "nothing marks them")

    world.vault.archives.clear()  # somebody has emptied the target
    await world.back_up()
    assert world.newest().why_full == "the target no longer has the last backup"

    world.put(replace(world.vm(world.db), disks=replace(world.vm(world.db).disks, rewound=7)))
    await world.back_up()
    assert world.newest().why_full == "the disk contents were replaced since the last backup"
    assert world.vault.wrong == []


async def test_a_revert_is_noted_for_the_next_backup() -> None:
    world = BackupWorld()
    await world.back_up()
    world.commit(TakeSnapshot(vm_id=world.db, name="before", quiesced=False, by=USER))
    number = world.vm(world.db).disks.change
    world.report(world.db, ObservedPower.RUNNING, disk_change=number)
    world.act(world.db, VmAction.STOP)
    world.report(world.db, ObservedPower.STOPPED, disk_change=number)

    snapshot = world.vm(world.db).disks.snapshots[0]
    world.commit(RevertVm(vm_id=world.db, snapshot_id=snapshot.id, by=USER))
    assert world.vm(world.db).disks.rewound == number + 1 > world.series().base_change


@pytest.mark.parametrize("is_reported", [True, False])
async def test_backup_waits_for_the_result_of_a_pivot(is_reported: bool) -> None:
    world, runs = BackupWorld(), ObservedPower.RUNNING
    world.commit(TakeSnapshot(vm_id=world.db, name="before", quiesced=False, by=USER))
    world.report(world.db, runs, disk_change=1)
    world.report(world.db, runs, pivot_request=PivotRequest(disk="root", change=1))
    pivot = world.vm(world.db).disks.pivot
    assert pivot is not None
    backup = asyncio.create_task(world.back_up())
    await asyncio.sleep(30)
    assert world.orders == []
    if is_reported:
        world.report(world.db, runs, pivot_result=PivotResult(change=2, is_made=True))
    assert ((await backup).state is OperationState.SUCCEEDED) is is_reported
    assert world.vm(world.db).status.backup is None
    if is_reported:
        assert world.orders[0].disks.files[0].files[-1] == pivot.new


async def count_commits() -> int:
    world = BackupWorld()
    await world.back_up()
    return world.commits


def dies_at(fatal: int, *, written: bool) -> Callable[[int, bool], bool]:
    return lambda commit, late: (commit, late) == (fatal, written)


@pytest.mark.parametrize("written", [False, True])
async def test_a_backup_goes_on_under_the_next_leader(written: bool) -> None:
    for fatal in range(1, await count_commits() + 1):
        world = BackupWorld()
        world.dies = dies_at(fatal, written=written)
        ended = await world.back_up()

        assert ended.state is OperationState.SUCCEEDED, fatal
        assert world.restored() == world.blocks
        assert world.vm(world.db).status.backup is None
        assert len(world.series().backups) == 1


def node_off(world: BackupWorld) -> None:
    world.restart_agent()
    world.fall_silent()
    world.confirm_off()


def vault_away(world: BackupWorld) -> None:
    world.vault.restart()
    world.vault.is_away = True


STRIKES: dict[str, tuple[Callable[[BackupWorld], None], str]] = {
    "agent": (BackupWorld.restart_agent, ""),
    "vault": (lambda world: world.vault.restart(), ""),
    "vault away": (vault_away, "cellar:8446 does not respond"),
    "node off": (node_off, ""),
}


@pytest.mark.parametrize("strike", STRIKES)
async def test_backup_is_whole_or_fails_when_a_process_dies_at_any_moment(strike: str) -> None:
    """At any moment: each half second of a backup."""
    strikes, expected = STRIKES[strike]
    for moment in range(12):
        world = BackupWorld()
        await world.back_up()
        world.write(2, 7)
        world.vault.transfer_s = 3.0
        asyncio.get_running_loop().call_later(moment / 2, strikes, world)
        ended = await world.back_up()
        await asyncio.sleep(6)

        assert world.vm(world.db).status.backup is None
        if ended.state is OperationState.FAILED:
            assert expected in reason(world)
            assert len(world.series().backups) == 1
        world.vault.is_away = False
        if strike != "node off":
            world.write(8)
            assert (await world.back_up()).state is OperationState.SUCCEEDED
            assert world.restored() == world.blocks
            assert world.series().failure is None
        assert world.vault.wrong == []


async def test_failures_are_counted_until_a_backup_is_good() -> None:
    world = BackupWorld()
    world.vault.problem = "the target is full"
    await world.back_up()
    await world.back_up()
    failure = world.series().failure
    assert failure is not None
    assert (failure.count, failure.detail) == (2, "the target is full")

    world.vault.problem = ""
    await world.back_up()
    assert world.series().failure is None


async def test_backup_waits_for_a_busy_vault_until_its_time_limit() -> None:
    world = BackupWorld()
    world.vault.queue_s = 300.0
    assert (await world.back_up()).state is OperationState.SUCCEEDED
    world.vault.queue_s = 3000.0
    assert (await world.back_up()).state is OperationState.FAILED
    assert "still processing earlier backups" in reason(world)


async def test_a_vm_of_a_lost_node_is_not_waited_for() -> None:
    world = BackupWorld()
    world.fall_silent()
    assert (await world.back_up()).state is OperationState.FAILED
    assert "node 'n1' is unreachable" in reason(world)
    world.confirm_off()
    assert (await world.back_up()).state is OperationState.FAILED
    assert "the VM's node is off" in reason(world)


@pytest.mark.parametrize("queue_s", [0.0, 600.0])
async def test_a_backup_ends_soon_after_its_node_was_lost(queue_s: float) -> None:
    """Its VM may have to start elsewhere."""
    loop = asyncio.get_running_loop()
    for moment in range(12):
        world = BackupWorld()
        world.vault.queue_s, world.vault.transfer_s = queue_s, 600.0
        loop.call_later(moment / 4, node_off, world)
        began_s = loop.time()
        assert (await world.back_up()).state is OperationState.FAILED
        assert loop.time() - began_s < 30
        assert world.vm(world.db).status.backup is None


async def test_a_cancelled_backup_leaves_nothing() -> None:
    world = BackupWorld()
    await world.back_up()
    world.vault.transfer_s = 100.0
    operation_id = world.commit(world.request())
    playing = asyncio.ensure_future(world.play(operation_id))
    await asyncio.sleep(5)
    world.commit(CancelOperation(operation_id=operation_id, by=USER))

    assert (await playing).state is OperationState.CANCELLED
    assert world.vm(world.db).status.backup is None
    assert world.series().failure is None
    assert list(world.marks) == [checkpoint_name(world.newest().id)]


async def test_work_on_the_vm_is_refused_meanwhile_but_never_its_power() -> None:
    world = BackupWorld()
    world.vault.transfer_s = 100.0
    operation_id = world.commit(world.request())
    playing = asyncio.ensure_future(world.play(operation_id))
    await asyncio.sleep(5)

    migration = RequestMigration(
        vm_id=world.db,
        destination=None,
        steps=MIGRATION.names,
        no_return=MIGRATION.no_return,
        by=USER,
    )
    for command in (
        migration,
        GrowDisk(vm_id=world.db, disk="root", size_gib=2, by=USER),
        DeleteVm(vm_id=world.db, by=USER),
    ):
        refused = world.refused(command)
        assert isinstance(refused, StateConflict)
        assert f"{operation_id} backs up its disks" in str(refused)
    world.commit(ActOnVm(vm_id=world.db, action=VmAction.REBOOT, by=USER))
    world.commit(ActOnVm(vm_id=world.db, action=VmAction.STOP, by=USER))

    assert (await playing).state is OperationState.SUCCEEDED


@pytest.mark.parametrize(
    ("slots", "at_once"),
    [
        (BackupSlots(), 2),
        (BackupSlots(from_node=1), 1),
        (BackupSlots(from_node=9, into_vault=3), 3),
    ],
)
async def test_backups_wait_for_a_slot_of_their_node_and_vault(
    slots: BackupSlots, at_once: int
) -> None:
    world = BackupWorld()
    world.put(Cluster(id="cluster-1", cell=CELL, created_at=BORN, backups=slots))
    vms = [world.db, *(world.running(name, disks=(ROOT,)) for name in ("a", "b", "c"))]
    world.vault.transfer_s = 50.0
    playing = [
        asyncio.ensure_future(world.play(world.commit(world.request(vm_id)))) for vm_id in vms
    ]
    await asyncio.sleep(20)

    assert sum(world.vm(vm_id).status.backup is not None for vm_id in vms) == at_once
    ended = await asyncio.gather(*playing)
    assert {each.state for each in ended} == {OperationState.SUCCEEDED}


async def test_a_second_request_gets_the_backup_under_way() -> None:
    world = BackupWorld()
    operation_id = world.commit(world.request())
    assert world.commit(world.request()) == operation_id
    assert world.commit(world.request(target=OTHER_TARGET)) != operation_id


async def test_backup_of_a_vm_without_data_is_refused() -> None:
    world = BackupWorld()
    new, _ = world.create("new", disks=(ROOT,))
    assert "it has never run" in str(world.refused(world.request(new)))
    assert "it has no disks" in str(world.refused(world.request(world.vm_id)))
    assert "no backup target x" in str(world.refused(world.request(target="x")))


async def test_the_index_forgets_what_the_vault_has_deleted() -> None:
    world = BackupWorld()
    await world.back_up()
    await world.back_up()
    series = world.series()
    newest = series.backups[-1].id

    source = Source(series=series.id, backup=newest)
    world.commit(ForgetBackup(source=source, by=USER))
    assert world.series().base == ""
    await world.back_up()
    assert world.newest().why_full == "the changes since the last backup are unknown"
    assert TARGET in world.series().id

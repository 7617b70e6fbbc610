"""Tests restores of backups: what they bring back, what they keep, and who may die meanwhile."""

from __future__ import annotations

from datetime import timedelta

import pytest
from msgspec.structs import replace

from controlplane.commands.sagas import CancelOperation
from controlplane.commands.vm.snapshots import RevertVm
from controlplane.commands.vm.vms import DeleteVm
from controlplane.features.backups.commands.backups import base_of
from controlplane.features.backups.commands.restore_over import ForgetReplacedDisks
from controlplane.features.backups.reconcilers.replaced_disks import RUN_MIN, unneeded
from shared.derived.problems import problem
from shared.derived.states import VmAction, vm_phase
from shared.errors import StateConflict
from shared.model import ObservedPower, Operation, OperationState, Power, Vm, VmPhase
from shared.records.backups import Backup, BackupMode, BackupSeries
from shared.records.volumes import Volume
from tests.worlds.core.archived import VAULT
from tests.worlds.core.world import BORN, LEADER, USER
from tests.worlds.features.restore_world import RestoreWorld

pytestmark = pytest.mark.virtual_clock

OLD = {0: 99}
BACKUP = Backup(id="b", at=BORN, mode=BackupMode.FULL)


async def world() -> RestoreWorld:
    made = RestoreWorld()
    await made.begin()
    return made


def target(world: RestoreWorld, operation_id: str) -> str:
    return world.state.operations[operation_id].record.target


def contents(world: RestoreWorld, vm_id: str) -> dict[str, dict[int, int]]:
    vm = world.vm(vm_id)
    return {disk.name: world.content(vm, disk.name) for disk in vm.spec.disks}


async def test_a_new_vm_runs_on_the_disks_of_the_backup_beside_the_old_one() -> None:
    there = await world()
    operation_id = there.as_new()
    vm_id = target(there, operation_id)

    ended = await there.play(operation_id)

    assert ended.state is OperationState.SUCCEEDED, ended.error
    vm = there.vm(vm_id)
    assert vm_phase(vm) is VmPhase.RUNNING
    assert (vm.status.backup, vm.status.has_run) == (None, True)
    assert contents(there, vm_id) == there.saved
    assert contents(there, there.vm_id) == dict.fromkeys(there.saved, OLD)


async def test_only_a_request_makes_the_vault_offer_damaged_disks() -> None:
    there = await world()
    await there.play(there.as_new())
    await there.play(there.as_new("web-3", allow_damaged=True))
    assert [each.allow_damaged for each in there.offers][:: len(there.offers) - 1] == [False, True]


async def test_a_restore_that_meets_damage_names_the_disk() -> None:
    there = await world()
    there.met_damage = problem("backup_damaged", "disk root is damaged at 7 MiB")

    ended = await there.play(there.as_new())

    assert ended.state is OperationState.FAILED
    assert ended.error is not None
    assert ended.error.detail == "disk root is damaged at 7 MiB"
    assert list(there.state.vms) == [there.vm_id]


async def test_a_new_vm_that_is_not_to_start_has_its_disks_and_stays_stopped() -> None:
    there = await world()
    operation_id = there.as_new(power_on=False)
    vm_id = target(there, operation_id)

    ended = await there.play(operation_id)

    assert ended.state is OperationState.SUCCEEDED, ended.error
    vm = there.vm(vm_id)
    assert (vm_phase(vm), vm.status.generation) == (VmPhase.STOPPED, 0)
    assert contents(there, vm_id) == there.saved


async def test_vm_actions_are_refused_while_its_disks_are_restored() -> None:
    there = await world()
    operation_id = there.over()

    for action in (VmAction.START, VmAction.DELETE):
        with pytest.raises(StateConflict, match=f"{operation_id} restores its disks"):
            there.act(there.vm_id, action)


async def test_a_stopped_vm_gets_its_old_disks_back_until_it_has_run_for_a_while() -> None:
    there = await world()
    before = there.vm(there.vm_id)

    ended = await there.play(there.over())

    assert ended.state is OperationState.SUCCEEDED, ended.error
    vm = there.vm(there.vm_id)
    assert vm_phase(vm) is VmPhase.RUNNING
    assert contents(there, vm.id) == there.saved
    assert vm.disks.rewound == vm.disks.change == before.disks.change + 1
    (snapshot,) = vm.disks.snapshots
    assert [each.files for each in snapshot.files] == [
        (f"{vm.id}-root.qcow2",),
        (f"{vm.id}-data.qcow2",),
    ]
    now = there.clock.now()
    assert unneeded(vm, now, timedelta()) == ""
    assert unneeded(vm, now + RUN_MIN + timedelta(seconds=1), timedelta()) == snapshot.id

    there.apply(ForgetReplacedDisks(vm_id=vm.id, snapshot_id=snapshot.id, by=LEADER))
    await there.tend()

    assert there.vm(vm.id).disks.snapshots == ()
    assert sorted(there.files) == sorted(each.files[-1] for each in vm.disks.files)


async def test_a_revert_brings_the_replaced_disks_back() -> None:
    there = await world()
    await there.play(there.over(power_on=False))
    vm = there.vm(there.vm_id)
    assert vm_phase(vm) is VmPhase.STOPPED

    there.apply(RevertVm(vm_id=vm.id, snapshot_id=vm.disks.snapshots[0].id, by=USER))
    await there.tend()

    now = there.vm(vm.id).disks
    assert [each.files[0] for each in now.files] == [
        f"{vm.id}-root.qcow2",
        f"{vm.id}-data.qcow2",
    ]
    # What was restored is gone.
    assert sorted(there.files) == [f"{vm.id}-data.qcow2", f"{vm.id}-root.qcow2"]


async def test_restoring_one_disk_leaves_the_other_unchanged() -> None:
    there = await world()

    ended = await there.play(there.over("data", power_on=False))

    assert ended.state is OperationState.SUCCEEDED, ended.error
    vm = there.vm(there.vm_id)
    root, data = vm.disks.files
    assert root.files == (f"{vm.id}-root.qcow2",)
    assert data.files == (f"{vm.id}-data+1.qcow2",)
    # So the next backup goes on from the last one, and reads the new file whole.
    series = BackupSeries(
        id="s", vm=vm.id, vm_name=vm.name, target="t", backups=(BACKUP,), base=BACKUP.id
    )
    assert base_of(series, vm) == (BACKUP.id, "")

    there.files[root.files[0]] = {0: 100}
    there.apply(RevertVm(vm_id=vm.id, snapshot_id=vm.disks.snapshots[0].id, by=USER))
    await there.tend()

    reverted = there.vm(vm.id).disks.files
    assert {each.disk: each.files[0] for each in reverted} == {
        "root": root.files[0],
        "data": f"{vm.id}-data.qcow2",
    }
    assert sorted(there.files) == [f"{vm.id}-data.qcow2", f"{vm.id}-root.qcow2"]
    assert base_of(series, there.vm(vm.id))[0] == ""


async def test_a_guest_gets_the_uefi_variables_of_its_restored_disk_and_back() -> None:
    there = await world()
    there.put_vm(replace(there.vm(there.vm_id), uefi_variables=b"new loader"))

    def variables() -> tuple[bytes, bool]:
        vm = there.vm(there.vm_id)
        return vm.uefi_variables, vm.uefi_restored

    def order(*disks: str) -> str:
        wanted = replace(there.over_order(*disks, power_on=False), uefi_variables=b"old loader")
        return there.apply(wanted)

    await there.play(order("data"))
    assert variables() == (b"new loader", False)
    there.refuses_disks = True
    assert (await there.play(order())).state is OperationState.FAILED
    assert variables()[0] == b"new loader"
    there.refuses_disks = False

    assert (await there.play(order())).state is OperationState.SUCCEEDED
    assert variables() == (b"old loader", True)
    # What its node still has is from before.
    there.report(there.vm_id, ObservedPower.STOPPED, uefi_variables=b"new loader")
    assert variables() == (b"old loader", True)
    snapshot = there.vm(there.vm_id).disks.snapshots[-1]
    there.apply(RevertVm(vm_id=there.vm_id, snapshot_id=snapshot.id, by=USER))
    await there.tend()
    assert variables() == (b"new loader", True)

    there.act(there.vm_id, VmAction.START)
    there.permit(there.vm_id)
    there.report(there.vm_id, ObservedPower.RUNNING)
    assert variables() == (b"new loader", False)


async def test_a_running_vm_keeps_its_disks() -> None:
    there = await world()
    there.act(there.vm_id, VmAction.START)
    await there.tend()

    refused = there.refused(there.over_order())

    assert "is Running: stop it first" in str(refused)


async def test_a_refused_change_of_disks_leaves_the_vm_as_it_was() -> None:
    there = await world()
    before = there.vm(there.vm_id)
    there.refuses_disks = True

    ended = await there.play(there.over())

    assert ended.state is OperationState.FAILED
    assert ended.error is not None
    assert ended.error.detail == "the pool is full"
    check_as_before(there, before)


@pytest.mark.parametrize("at_s", [0, 5, 29])
async def test_a_cancelled_restore_leaves_nothing_new(at_s: int) -> None:
    there = await world()
    before = there.vm(there.vm_id)
    for ask in (there.over, there.as_new):
        operation_id = ask()
        with pytest.raises(TimeoutError):
            await there.play(operation_id, at_s + 0.5)
        there.apply(CancelOperation(operation_id=operation_id, by=USER))
        assert (await there.play(operation_id)).state is OperationState.CANCELLED
        await there.tend()
    assert list(there.state.vms) == [there.vm_id]
    check_as_before(there, before)


async def test_a_vault_that_is_away_ends_a_restore_that_has_not_begun() -> None:
    there = await world()
    before = there.vm(there.vm_id)
    there.vaults.at[VAULT.address].is_away = True

    ended = await there.play(there.over(), 600)

    assert ended.error is not None
    assert (ended.error.code, ended.error.retryable) == ("unavailable", True)
    check_as_before(there, before)


async def test_a_volume_has_the_data_of_one_disk_and_is_attached() -> None:
    there = await world()
    other = there.running("files")
    operation_id = there.as_volume(attach_to=other)
    volume_id = target(there, operation_id)

    ended = await there.play(operation_id)
    await there.tend()

    assert (ended.state, ended.notes) == (OperationState.SUCCEEDED, ())
    volume = there.state.find(Volume, volume_id)
    assert volume is not None
    assert (volume.vm, volume.restore) == (other, "")
    assert contents(there, other)["old-data"] == there.saved["data"]


@pytest.mark.parametrize("written", [False, True])
@pytest.mark.parametrize("kind", ["new", "over", "volume"])
async def test_new_leader_continues_a_restore_after_every_commit(kind: str, written: bool) -> None:
    def ask(there: RestoreWorld) -> str:
        if kind == "volume":
            return there.as_volume()
        return there.as_new() if kind == "new" else there.over()

    plain = await world()
    ended = await plain.play(ask(plain))
    for number in range(1, plain.commits + 1):
        there = await world()
        there.dies = lambda commit, was_written, at=number: (commit, was_written) == (at, written)
        operation_id = ask(there)
        target_id = target(there, operation_id)
        assert_same(await there.play(operation_id), ended)
        if kind != "volume":
            assert contents(there, target_id) == there.saved


def assert_same(ended: Operation, plain: Operation) -> None:
    assert ended.state is plain.state is OperationState.SUCCEEDED, ended.error


def check_as_before(there: RestoreWorld, before: Vm) -> None:
    """Assert that a VM has its old disks, and that no later change can take a file for its own."""
    vm = there.vm(before.id)
    assert vm.spec == replace(before.spec, power=Power.STOPPED)
    assert vm.status.backup is None
    assert vm.disks.snapshots == ()
    assert contents(there, vm.id) == dict.fromkeys(there.saved, OLD)
    assert vm.disks.change > before.disks.change


@pytest.mark.parametrize("kind", ["new", "over"])
async def test_a_guest_runs_from_its_backup_while_its_disks_are_copied(kind: str) -> None:
    there = await world()
    there.copies = False
    ask = there.as_new if kind == "new" else there.over
    operation_id = ask(follows=True)
    vm_id = target(there, operation_id)

    with pytest.raises(TimeoutError):
        await there.play(operation_id, 20)

    vm = there.vm(vm_id)
    assert vm_phase(vm) is VmPhase.RUNNING
    assert set(vm.disks.lazy) == {"root", "data"}
    assert vm.status.backup is not None
    assert there.followed > 10
    first = [each.files for each in vm.disks_before.state.files] if vm.disks_before else []

    there.copies = True
    ended = await there.play(operation_id)

    assert ended.state is OperationState.SUCCEEDED, ended.error
    vm = there.vm(vm_id)
    assert (vm.disks.lazy, vm.status.backup, vm.disks_before) == ((), None, None)
    assert contents(there, vm_id) == there.saved
    assert [each.files for each in vm.disks.files] != first
    own = {name for name in there.files if name.startswith(vm_id)}
    kept = {each.files[-1] for snapshot in vm.disks.snapshots for each in snapshot.files}
    assert own == kept | {each.files[-1] for each in vm.disks.files}


async def test_a_guest_that_runs_from_its_backup_can_be_deleted_without_the_vault() -> None:
    there = await world()
    there.copies = False
    operation_id = there.as_new(follows=True)
    vm_id = target(there, operation_id)
    with pytest.raises(TimeoutError):
        await there.play(operation_id, 20)
    there.vaults.at[VAULT.address].is_away = True

    there.act(vm_id, VmAction.STOP)
    there.report(vm_id, ObservedPower.STOPPED)
    there.apply(DeleteVm(vm_id=vm_id, by=USER))
    ended = await there.play(operation_id)

    assert ended.state is OperationState.SUCCEEDED
    assert list(there.state.vms) == [there.vm_id]


async def test_disks_that_no_operation_fetches_any_more_are_deleted_or_restored_again() -> None:
    there = await world()
    for operation_id in (there.as_new(), there.over()):
        there.state.remove(Operation, operation_id)
    (new_id,) = (vm_id for vm_id in there.state.vms if vm_id != there.vm_id)

    with pytest.raises(StateConflict, match="restores its disks"):
        there.act(there.vm_id, VmAction.START)
    there.apply(DeleteVm(vm_id=new_id, by=USER))
    ended = await there.play(there.over())

    assert ended.state is OperationState.SUCCEEDED, ended.error
    assert contents(there, there.vm_id) == there.saved

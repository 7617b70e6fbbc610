"""Tests changes to an existing VM's disks: the record, the node's answer, and the rollback."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from controlplane.commands.resources.pools import CreatePool
from controlplane.commands.resources.volumes import (
    DeleteVolume,
    NoteVolumeGone,
    ProtectVolume,
)
from controlplane.commands.vm.disk_limits import LimitDisk
from controlplane.commands.vm.disks import AttachVolume, DetachVolume, GrowDisk
from controlplane.commands.vm.snapshots import DeleteSnapshot, RevertVm, TakeSnapshot
from controlplane.commands.vm.vms import DeleteVm
from shared.derived.problems import problem
from shared.errors import NameTaken, NotFound, StateConflict, ValidationFailed
from shared.model import ObservedPower, OperationState
from shared.parts.attachments import PoolFile
from shared.parts.pools import CephSource
from shared.parts.spec_parts import IoLimits
from shared.records.pools import Pool
from tests.worlds.commands.disks import (
    FULL,
    ROOT,
    attach,
    discarded,
    files,
    id_of,
    made,
    make_volume,
    snapshot,
    vm_id,
    volume,
    world,
)
from tests.worlds.core.world import USER, CoreWorld

__all__ = ["vm_id", "world"]


def test_a_file_that_a_change_gives_up_and_others_need_is_told_of_once(
    world: CoreWorld, vm_id: str
) -> None:
    operation_id = snapshot(world, vm_id, "one")
    why = ("volume 'a.qcow2' in pool 'default' stays: domain 'other' has it",)
    for _ in range(2):
        world.report(vm_id, ObservedPower.RUNNING, disk_change=1, kept_files=why)
    assert world.ended(operation_id).state is OperationState.SUCCEEDED
    assert world.events().count("vm.files_kept") == 1


def test_a_disk_grows_once_its_node_says_so(world: CoreWorld, vm_id: str) -> None:
    operation_id = world.apply(GrowDisk(vm_id=vm_id, disk="root", size_gib=20, by=USER))
    assert world.vm(vm_id).spec.disks == (replace(ROOT, size_gib=20),)
    assert operation_id in world.state.operations
    again = world.refused(GrowDisk(vm_id=vm_id, disk="root", size_gib=30, by=USER))
    assert isinstance(again, StateConflict)
    made(world, vm_id)
    assert world.ended(operation_id).state is OperationState.SUCCEEDED


def test_running_disk_in_ceph_grows_in_a_new_overlay(world: CoreWorld) -> None:
    ceph, now = CephSource(monitors=("mon",), pool="vms", user="novacron"), world.clock.now()
    pool = Pool(id="", name="fast", ceph=ceph, shared=True, created_at=now, updated_at=now)
    world.apply(CreatePool(pool=pool, by=USER))
    vm_id = world.running(disks=(ROOT, replace(ROOT, name="data", pool="fast")))
    for disk in ("data", "root"):
        world.apply(GrowDisk(vm_id=vm_id, disk=disk, size_gib=20, by=USER))
        made(world, vm_id)
    assert files(world, vm_id) == {"root": ["root"], "data": ["data", "data+1"]}


def test_disks_never_shrink(world: CoreWorld, vm_id: str) -> None:
    for size_gib in (1, 10):
        shrink = GrowDisk(vm_id=vm_id, disk="root", size_gib=size_gib, by=USER)
        assert isinstance(world.refused(shrink), ValidationFailed)
    missing = GrowDisk(vm_id=vm_id, disk="other", size_gib=20, by=USER)
    assert isinstance(world.refused(missing), NotFound)


def test_failed_disk_growth_is_rolled_back_before_the_next_change(
    world: CoreWorld, vm_id: str
) -> None:
    operation_id = world.apply(GrowDisk(vm_id=vm_id, disk="root", size_gib=20, by=USER))
    made(world, vm_id, FULL)
    failed = world.ended(operation_id)
    assert (failed.state, failed.error) == (OperationState.FAILED, FULL)
    assert world.vm(vm_id).spec.disks == (ROOT,)
    # Until the node has gone back, too, nothing else is begun; its fault changes nothing more.
    assert isinstance(
        world.refused(GrowDisk(vm_id=vm_id, disk="root", size_gib=20, by=USER)), StateConflict
    )
    before = world.vm(vm_id).disks
    made(world, vm_id, FULL)
    assert world.vm(vm_id).disks == before
    made(world, vm_id)
    assert world.vm(vm_id).disks_before is None


def test_a_volume_outlives_the_vms_that_have_it(world: CoreWorld, vm_id: str) -> None:
    volume_id = make_volume(world)
    attach(world, vm_id)
    made(world, vm_id)
    assert files(world, vm_id)["data"] == [volume_id]
    assert isinstance(world.refused(DeleteVolume(volume_id=volume_id, by=USER)), StateConflict)
    operation_id = world.apply(DetachVolume(volume_id=volume_id, by=USER))
    assert volume(world).vm == vm_id, "the guest may still write to it"
    made(world, vm_id)
    assert world.ended(operation_id).state is OperationState.SUCCEEDED
    free = volume(world)
    assert (free.vm, free.node, free.files) == (None, world.node_id, (f"{volume_id}.qcow2",))
    attach(world, vm_id)
    made(world, vm_id)
    world.apply(DeleteVm(vm_id=vm_id, by=USER))
    world.report(vm_id, ObservedPower.ABSENT, removed=True, permit_used=True)
    assert vm_id not in world.state.vms
    assert (volume(world).vm, volume(world).node) == (None, world.node_id)


def test_a_volume_that_cannot_be_attached_is_free_again(world: CoreWorld, vm_id: str) -> None:
    make_volume(world)
    attach(world, vm_id)
    made(world, vm_id, FULL)
    assert [disk.name for disk in world.vm(vm_id).spec.disks] == ["root"]
    assert volume(world).vm == vm_id, "its node may yet delete what it made of it"
    made(world, vm_id)
    assert (volume(world).vm, volume(world).node, volume(world).files) == (None, None, ())
    other_id, _ = world.create("other")
    attach(world, other_id)
    assert volume(world).vm == other_id


def test_a_volume_with_data_that_cannot_be_attached_keeps_it(world: CoreWorld, vm_id: str) -> None:
    volume_id = make_volume(world)
    attach(world, vm_id)
    made(world, vm_id)
    world.apply(DetachVolume(volume_id=volume_id, by=USER))
    made(world, vm_id)
    attach(world, vm_id)
    made(world, vm_id, FULL)
    assert world.vm(vm_id).disks.discarded == ()
    made(world, vm_id)
    assert (volume(world).vm, volume(world).files) == (None, (f"{volume_id}.qcow2",))


def test_only_a_volume_that_was_never_made_may_be_made(world: CoreWorld, vm_id: str) -> None:
    make_volume(world)
    attach(world, vm_id)
    assert world.vm(vm_id).disks.files == ()
    made(world, vm_id)
    assert [each.disk for each in world.vm(vm_id).disks.files] == ["data"]


def test_at_rest_a_deleted_snapshots_files_stay_below(world: CoreWorld, vm_id: str) -> None:
    snapshot(world, vm_id, "one")
    made(world, vm_id)
    world.report(vm_id, ObservedPower.SHUT_OFF)
    found = world.vm(vm_id).disks.snapshots[0]
    world.apply(DeleteSnapshot(vm_id=vm_id, snapshot_id=found.id, by=USER))
    assert files(world, vm_id)["root"] == ["root", "root+1"]
    assert discarded(world, vm_id) == []


def test_attaching_or_deleting_an_attached_volume_is_refused(world: CoreWorld, vm_id: str) -> None:
    make_volume(world)
    attach(world, vm_id)
    made(world, vm_id)
    other_id, _ = world.create("other")
    command = AttachVolume(vm_id=other_id, volume_id=volume(world).id, disk="d", by=USER)
    refused = world.refused(command)
    assert isinstance(refused, StateConflict)
    assert f"attached to {world.vm(vm_id).name!r}: detach it first (novacron" in str(refused)
    assert str(world.refused(DeleteVolume(volume_id=volume(world).id, by=USER))) == (
        f"volume 'data' is attached to {world.vm(vm_id).name!r}: detach it first (novacron volume "
        "detach data)"
    )
    make_volume(world, "more")
    twice = AttachVolume(vm_id=vm_id, volume_id=volume(world, "more").id, disk="data", by=USER)
    assert isinstance(world.refused(twice), NameTaken)


def test_a_deleted_volume_is_gone_when_its_files_are(world: CoreWorld, vm_id: str) -> None:
    unused = make_volume(world, "unused")
    world.apply(DeleteVolume(volume_id=unused, by=USER))
    assert unused not in world.state.volumes
    volume_id = make_volume(world)
    attach(world, vm_id)
    made(world, vm_id)
    world.apply(DetachVolume(volume_id=volume_id, by=USER))
    made(world, vm_id)
    world.apply(ProtectVolume(volume_id=volume_id, protected=True, by=USER))
    assert isinstance(world.refused(DeleteVolume(volume_id=volume_id, by=USER)), StateConflict)
    world.apply(ProtectVolume(volume_id=volume_id, protected=False, by=USER))
    world.apply(DeleteVolume(volume_id=volume_id, by=USER))
    assert volume(world).deleting
    world.apply(NoteVolumeGone(volume_id=volume_id, by=USER))
    assert volume_id not in world.state.volumes


def test_a_snapshot_is_the_files_that_are_not_written_to_any_more(
    world: CoreWorld, vm_id: str
) -> None:
    snapshot(world, vm_id, "one")
    assert files(world, vm_id) == {"root": ["root", "root+1"]}
    made(world, vm_id)
    snapshot(world, vm_id, "two")
    made(world, vm_id)
    assert files(world, vm_id) == {"root": ["root", "root+1", "root+2"]}
    assert isinstance(
        world.refused(TakeSnapshot(vm_id=vm_id, name="two", quiesced=False, by=USER)), NameTaken
    )

    world.apply(DeleteSnapshot(vm_id=vm_id, snapshot_id=id_of(world, vm_id, "one"), by=USER))
    assert files(world, vm_id) == {"root": ["root", "root+1", "root+2"]}, "both can be merged"
    made(world, vm_id)
    # The node has taken one file into the other: what the second snapshot was is there now.
    merged = (PoolFile(pool="default", name=f"{vm_id}-root+1.qcow2"),)
    world.report(vm_id, ObservedPower.RUNNING, merged_files=merged)
    assert files(world, vm_id) == {"root": ["root", "root+2"]}
    assert [each.files for each in world.vm(vm_id).disks.snapshots[0].files] == [
        (f"{vm_id}-root.qcow2",)
    ]

    world.apply(DeleteSnapshot(vm_id=vm_id, snapshot_id=id_of(world, vm_id, "two"), by=USER))
    assert files(world, vm_id) == {"root": ["root", "root+2", "root+4"]}, "to free the middle one"
    made(world, vm_id)
    assert (world.vm(vm_id).disks.snapshots, discarded(world, vm_id)) == ((), [])


def test_a_snapshot_that_cannot_be_taken_was_never_there(world: CoreWorld, vm_id: str) -> None:
    operation_id = snapshot(world, vm_id, "one")
    made(world, vm_id, FULL)
    assert world.ended(operation_id).state is OperationState.FAILED
    assert world.vm(vm_id).disks.snapshots == ()
    assert files(world, vm_id) == {"root": ["root"]}
    assert discarded(world, vm_id) == ["root+1"]


def test_a_snapshot_that_was_taken_after_all_stays(world: CoreWorld, vm_id: str) -> None:
    """Its node had refused it; then the guest was found to write to the new file."""
    snapshot(world, vm_id, "one")
    made(world, vm_id, FULL)
    change = world.vm(vm_id).disks.change
    report = {"disk_change": change, "disk_fault": FULL, "disks_went_on": True}
    world.report(vm_id, ObservedPower.RUNNING, **report)
    assert files(world, vm_id) == {"root": ["root", "root+1"]}
    made(world, vm_id)
    after = world.vm(vm_id)
    assert [each.name for each in after.disks.snapshots] == ["one"]
    assert (after.disks_before, discarded(world, vm_id)) == (None, [])


def test_a_volume_has_the_size_of_its_disk_whatever_a_node_says(
    world: CoreWorld, vm_id: str
) -> None:
    make_volume(world)
    attach(world, vm_id)
    made(world, vm_id)
    world.apply(GrowDisk(vm_id=vm_id, disk="data", size_gib=8, by=USER))
    made(world, vm_id, FULL)
    assert volume(world).size_gib == 5
    change = world.vm(vm_id).disks.change
    went_on = {"disk_change": change, "disk_fault": FULL, "disks_went_on": True}
    world.report(vm_id, ObservedPower.RUNNING, **went_on)
    assert (world.vm(vm_id).spec.disks[1].size_gib, volume(world).size_gib) == (8, 8)

    world.state.put(replace(volume(world), size_gib=5), world.state.revision)
    world.apply(DetachVolume(volume_id=volume(world).id, by=USER))
    made(world, vm_id)

    assert (volume(world).vm, volume(world).size_gib) == (None, 8)


def test_a_stopped_vm_goes_back(world: CoreWorld, vm_id: str) -> None:
    snapshot(world, vm_id, "one")
    made(world, vm_id)
    snapshot(world, vm_id, "two")
    made(world, vm_id)
    back = RevertVm(vm_id=vm_id, snapshot_id=id_of(world, vm_id, "one"), by=USER)
    running = world.refused(back)
    assert isinstance(running, StateConflict)
    assert f"stop it first (novacron vm stop {world.vm(vm_id).name})" in str(running)
    world.report(vm_id, ObservedPower.SHUT_OFF, permit_used=True)
    world.apply(back)
    assert files(world, vm_id) == {"root": ["root", "root+3"]}
    assert discarded(world, vm_id) == ["root+2"], "the other snapshot needs root+1"
    made(world, vm_id)
    assert [each.name for each in world.vm(vm_id).disks.snapshots] == ["one", "two"]


def test_a_volume_in_a_snapshot_stays(world: CoreWorld, vm_id: str) -> None:
    volume_id = make_volume(world)
    attach(world, vm_id)
    made(world, vm_id)
    snapshot(world, vm_id, "one")
    made(world, vm_id)
    held = world.refused(DetachVolume(volume_id=volume_id, by=USER))
    assert isinstance(held, StateConflict)
    assert "snapshot 'one'" in str(held)


def test_a_vm_without_a_node_changes_at_once(world: CoreWorld) -> None:
    vm_id, _ = world.create(disks=(ROOT,))
    make_volume(world)
    operation_id = attach(world, vm_id)
    assert world.ended(operation_id).state is OperationState.SUCCEEDED
    world.apply(DetachVolume(volume_id=volume(world).id, by=USER))
    assert (volume(world).vm, volume(world).node, volume(world).files) == (None, None, ())


def test_files_that_are_not_needed_are_told_by_pool(world: CoreWorld, vm_id: str) -> None:
    snapshot(world, vm_id, "one")
    made(world, vm_id, FULL)
    name = f"{vm_id}-root+1.qcow2"
    assert world.vm(vm_id).disks.discarded == (PoolFile(pool="default", name=name),)


def test_volume_keeps_its_io_limits_unless_the_node_refuses_them(
    world: CoreWorld, vm_id: str
) -> None:
    volume_id = make_volume(world)
    attach(world, vm_id)
    for iops, mib_per_s in ((100, 5), (None, 20), (0, 0)):
        made(world, vm_id)
        world.apply(LimitDisk(vm_id=vm_id, disk="data", iops=iops, mib_per_s=mib_per_s, by=USER))
    made(world, vm_id, FULL)
    made(world, vm_id)
    world.apply(DetachVolume(volume_id=volume_id, by=USER))
    made(world, vm_id)
    attach(world, vm_id)
    limits = [disk.limits for disk in world.vm(vm_id).spec.disks]
    assert limits == [IoLimits(), IoLimits(iops=100, mib_per_s=20)]


@pytest.mark.parametrize(
    ("of_disks", "of_guest", "shown"),
    [
        ("disks_refused", "pool_full", "pool_full"),
        ("disks_refused", "disk_io_error", "disk_io_error"),
        ("disks_refused", "start_failed", "disks_refused"),
        ("disk_missing", "pool_full", "disk_missing"),
    ],
)
def test_rollback_that_the_node_keeps_refusing_does_not_hide_a_guest_paused_by_its_storage(
    world: CoreWorld, vm_id: str, of_disks: str, of_guest: str, shown: str
) -> None:
    snapshot(world, vm_id, "one")
    faults = {"disk_fault": problem(of_disks, "no"), "fault": problem(of_guest, "paused")}
    codes = []
    for _ in range(2):
        change = world.vm(vm_id).disks.change
        world.report(vm_id, ObservedPower.PAUSED, disk_change=change, **faults)
        codes.append(world.vm(vm_id).status.fault.code)

    assert codes == [of_disks, shown]

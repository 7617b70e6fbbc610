"""Tests how a VM's record reflects changes that others made to its domain."""

from __future__ import annotations

import pytest

from shared.derived.problems import problem
from shared.derived.vm_properties import AS_RECORDED, condition
from shared.errors import FieldError
from shared.model import DiskSpec, ObservedPower, OperationState
from tests.worlds.commands.disks import attach, files, made, make_volume, snapshot, volume
from tests.worlds.core.world import CoreWorld

RUNNING = ObservedPower.RUNNING
ADDED = FieldError("vdc", "disk_added", "somebody has attached vdc")
TAKEN = FieldError("52:00", "nic_detached", "somebody has detached a NIC")


@pytest.fixture
def world() -> CoreWorld:
    return CoreWorld()


@pytest.fixture
def vm_id(world: CoreWorld) -> str:
    return world.running(disks=(DiskSpec(name="root", size_gib=10),))


def test_each_change_is_an_event_and_all_of_them_a_condition(world: CoreWorld, vm_id: str) -> None:
    for differences in ((ADDED,), (ADDED,), None, (ADDED, TAKEN)):
        world.report(vm_id, RUNNING, differences=differences)
    known = condition(world.vm(vm_id), AS_RECORDED)
    assert known is not None
    assert (known.status, known.reason) == (False, "disk_added")
    assert known.message == f"{ADDED.message}; {TAKEN.message}"
    for differences in ((), None, ()):
        world.report(vm_id, RUNNING, differences=differences)
    assert condition(world.vm(vm_id), AS_RECORDED) is None
    told_of = [kind for kind in world.events() if kind in ("vm.changed_outside", "vm.as_recorded")]
    assert told_of == ["vm.changed_outside", "vm.changed_outside", "vm.as_recorded"]


def test_a_volume_that_was_let_go_late_is_free(world: CoreWorld, vm_id: str) -> None:
    """The requested change is finished once, by an operation of its own."""
    make_volume(world)
    attach(world, vm_id)
    made(world, vm_id)
    world.report(vm_id, RUNNING, let_go=("data",))
    world.report(vm_id, RUNNING, let_go=("data",))
    assert world.open_operations(vm_id) == ["vm.detach_volume"]
    made(world, vm_id)
    assert volume(world).vm is None
    assert [disk.name for disk in world.vm(vm_id).spec.disks] == ["root"]
    world.report(vm_id, RUNNING, let_go=("data",))
    assert world.open_operations(vm_id) == []


def test_a_start_that_waits_for_people_fails_at_once_and_the_vm_goes_on(world: CoreWorld) -> None:
    vm_id, operation_id = world.create()
    world.bind(vm_id)
    world.permit(vm_id)
    fault = problem("disk_elsewhere", "a backup has it")
    world.report(vm_id, ObservedPower.STOPPED, permit_used=False, fault=fault)
    ended = world.ended(operation_id)
    assert (ended.state, ended.error) == (OperationState.FAILED, fault)
    world.report(vm_id, RUNNING)
    assert world.vm(vm_id).status.fault is None


def test_the_record_follows_a_guest_whose_files_others_have_merged(
    world: CoreWorld, vm_id: str
) -> None:
    snapshot(world, vm_id, "before")
    merged = ((f"{vm_id}-root.qcow2",),)
    world.report(vm_id, RUNNING, disk_files=merged)
    assert files(world, vm_id) == {"root": ["root", "root+1"]}, "a change is open"
    made(world, vm_id)
    world.report(vm_id, RUNNING, disk_files=merged)
    assert files(world, vm_id) == {"root": ["root"]}
    world.report(vm_id, RUNNING, disk_files=merged)
    assert world.events().count("vm.files_merged_outside") == 1


def test_a_start_goes_on_once_the_record_has_the_files_that_others_have_merged(
    world: CoreWorld, vm_id: str
) -> None:
    snapshot(world, vm_id, "before")
    made(world, vm_id)
    world.report(vm_id, ObservedPower.STOPPED)
    world.permit(vm_id)
    fault = problem("disk_elsewhere", "others have merged files")
    merged = ((f"{vm_id}-root.qcow2",),)
    held = {"permit_used": False, "fault": fault, "disk_files": merged}
    world.report(vm_id, ObservedPower.STOPPED, **held)
    assert files(world, vm_id) == {"root": ["root"]}
    assert world.vm(vm_id).status.fault is None

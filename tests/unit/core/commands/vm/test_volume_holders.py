"""Tests volumes that move from one VM to another: no written data is lost."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from controlplane.commands.node.nodes import RemoveNode
from controlplane.commands.resources.volumes import DeleteVolume
from controlplane.commands.vm.disks import DetachVolume
from controlplane.commands.vm.migrations import RecordCleanup
from controlplane.commands.vm.snapshots import DeleteSnapshot
from controlplane.commands.vm.vms import DeleteVm
from shared.derived.problems import problem
from shared.derived.vm_properties import disks_change
from shared.errors import StateConflict
from shared.model import ObservedPower
from shared.parts.inventory import PoolFacts
from tests.worlds.commands.disks import (
    ROOT,
    attach,
    files,
    id_of,
    made,
    make_volume,
    snapshot,
    vm_id,
    volume,
    world,
)
from tests.worlds.core.world import INVENTORY, USER, CoreWorld

__all__ = ["vm_id", "world"]


def removed(world: CoreWorld, vm_id: str) -> None:
    world.apply(DeleteVm(vm_id=vm_id, by=USER))
    world.report(vm_id, ObservedPower.ABSENT, removed=True, permit_used=True)


def test_no_file_of_a_volume_has_a_name_that_an_earlier_one_had(
    world: CoreWorld, vm_id: str
) -> None:
    volume_id = make_volume(world)
    attach(world, vm_id)
    made(world, vm_id)
    for name in ("one", "two"):
        snapshot(world, vm_id, name)
        made(world, vm_id)
    world.report(vm_id, ObservedPower.SHUT_OFF, permit_used=True)
    for name in ("one", "two"):
        world.apply(DeleteSnapshot(vm_id=vm_id, snapshot_id=id_of(world, vm_id, name), by=USER))
        made(world, vm_id)
    world.apply(DetachVolume(volume_id=volume_id, by=USER))
    made(world, vm_id)
    before = volume(world).files
    assert len(before) == 3

    other = world.running("other", disks=(ROOT,))
    attach(world, other)
    made(world, other)
    snapshot(world, other, "one")
    now = files(world, other)["data"]
    assert [f"{name}.qcow2" for name in now[:-1]] == list(before)
    assert len({*now}) == 4


def test_a_vm_that_is_heard_of_late_has_its_volumes_no_more(world: CoreWorld, vm_id: str) -> None:
    volume_id = make_volume(world)
    attach(world, vm_id)
    made(world, vm_id)
    elsewhere = world.join("n2")
    stored = world.state.vms[vm_id]
    status = replace(stored.record.status, logs_on=(elsewhere,))
    world.state.put(replace(stored.record, status=status), stored.revision)
    removed(world, vm_id)
    free = volume(world)
    assert (free.vm, free.node, free.files) == (None, world.node_id, (f"{volume_id}.qcow2",))

    other = world.running("other", disks=(ROOT,))
    attach(world, other)
    generation = world.vm(vm_id).status.generation
    world.apply(RecordCleanup(vm_id=vm_id, node_id=elsewhere, generation=generation, gone=True))
    assert vm_id not in world.state.vms
    assert (volume(world).vm, volume(world).files) == (other, free.files)


def test_a_volume_that_is_being_detached_is_free_when_its_vm_is_gone(
    world: CoreWorld, vm_id: str
) -> None:
    volume_id = make_volume(world)
    attach(world, vm_id)
    made(world, vm_id)
    world.apply(DetachVolume(volume_id=volume_id, by=USER))
    removed(world, vm_id)
    free = volume(world)
    assert (free.vm, free.node, free.files) == (None, world.node_id, (f"{volume_id}.qcow2",))


@pytest.mark.parametrize("power", [ObservedPower.RUNNING, ObservedPower.SHUT_OFF])
def test_a_volume_for_a_vm_without_a_node_is_made_where_it_begins(
    world: CoreWorld, power: ObservedPower
) -> None:
    volume_id = make_volume(world)
    vm_id, _ = world.create("late", disks=(ROOT,))
    attach(world, vm_id)
    assert disks_change(world.vm(vm_id))
    world.bind(vm_id)
    world.permit(vm_id)
    busy = world.refused(DetachVolume(volume_id=volume_id, by=USER))
    assert isinstance(busy, StateConflict)
    world.report(vm_id, power, disk_change=world.vm(vm_id).disks.change)
    assert not disks_change(world.vm(vm_id))
    assert [each.disk for each in world.vm(vm_id).disks.files] == ["data"]


def test_a_node_does_not_go_with_the_only_files_of_a_volume(world: CoreWorld, vm_id: str) -> None:
    volume_id = make_volume(world)
    attach(world, vm_id)
    made(world, vm_id)
    removed(world, vm_id)
    refusal = world.refused(RemoveNode(node_id=world.node_id, by=USER))
    assert isinstance(refusal, StateConflict)
    assert "1 volume (data)" in str(refusal)
    world.apply(DeleteVolume(volume_id=volume_id, by=USER))
    world.apply(RemoveNode(node_id=world.node_id, by=USER))
    assert volume_id not in world.state.volumes, "it went with the machine"


def test_a_volume_on_shared_storage_stays_when_its_node_goes(world: CoreWorld, vm_id: str) -> None:
    pools = (PoolFacts(name="default", capacity_gib=10.0, free_gib=5.0, shared=True),)
    make_volume(world)
    attach(world, vm_id)
    made(world, vm_id)
    removed(world, vm_id)
    for node_id in (world.node_id, world.join("n2")):
        stored = world.state.nodes[node_id]
        inventory = replace(INVENTORY, pools=pools)
        world.state.put(replace(stored.record, inventory=inventory), stored.revision)
    world.apply(RemoveNode(node_id=world.node_id, by=USER))
    assert volume(world).node == node_id


def test_a_drained_node_goes_though_a_volume_was_there_once(world: CoreWorld, vm_id: str) -> None:
    volume_id = make_volume(world)
    attach(world, vm_id)
    made(world, vm_id)
    world.apply(DetachVolume(volume_id=volume_id, by=USER))
    made(world, vm_id)
    attach(world, vm_id)
    made(world, vm_id)
    elsewhere, stored = world.join("n2"), world.state.vms[vm_id]
    status = replace(stored.record.status, node=elsewhere, attempt=None)
    world.state.put(replace(stored.record, status=status), stored.revision)
    world.apply(RemoveNode(node_id=world.node_id, by=USER))
    assert volume(world).vm == vm_id


def test_a_volume_that_could_not_be_made_is_new_for_the_next_vm(world: CoreWorld) -> None:
    make_volume(world)
    vm_id, _ = world.create("late", disks=(ROOT,))
    attach(world, vm_id)
    world.bind(vm_id)
    world.apply(DeleteVm(vm_id=vm_id, by=USER))
    full = problem("hypervisor", "the pool is full")
    change = world.vm(vm_id).disks.change
    report = {"removed": True, "permit_used": True, "disk_change": change, "disk_fault": full}
    world.report(vm_id, ObservedPower.ABSENT, **report)
    assert vm_id not in world.state.vms
    assert (volume(world).vm, volume(world).files) == (None, ())

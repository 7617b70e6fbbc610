"""Tests the removal of a disk: what it deletes, and when it is refused."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from controlplane.commands.upgrade import TOPOLOGY_LEVEL
from controlplane.commands.vm.disk_removal import RemoveDisk
from controlplane.commands.vm.snapshots import DeleteSnapshot
from shared.derived.states import VmAction
from shared.errors import NotFound, UpgradeUnfinished
from shared.model import DiskSpec, ObservedPower, OperationState, Power
from shared.records.cluster import Cluster
from tests.worlds.api.world import BORN
from tests.worlds.cli.fake_api import Cli, FakeApi, an_operation
from tests.worlds.cli.fixtures import api, cell, cli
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
)
from tests.worlds.core.world import CELL, USER, CoreWorld

__all__ = ["api", "cell", "cli"]

DISKS = (ROOT, DiskSpec(name="scratch", size_gib=1))


@pytest.fixture
def world() -> CoreWorld:
    return CoreWorld()


def stop(world: CoreWorld, vm_id: str) -> str:
    world.act(vm_id, VmAction.STOP)
    world.report(vm_id, ObservedPower.STOPPED, disk_change=world.vm(vm_id).disks.change)
    return vm_id


def removal(vm_id: str, disk: str = "scratch") -> RemoveDisk:
    return RemoveDisk(vm_id=vm_id, disk=disk, by=USER)


def test_all_files_of_the_disk_and_no_others_are_deleted(world: CoreWorld) -> None:
    vm_id = world.running(disks=DISKS)
    snapshot(world, vm_id, "one")
    made(world, vm_id)
    stop(world, vm_id)
    assert "snapshot 'one' contains it" in str(world.refused(removal(vm_id)))
    world.apply(DeleteSnapshot(vm_id=vm_id, snapshot_id=id_of(world, vm_id, "one"), by=USER))
    made(world, vm_id)

    operation_id = world.apply(removal(vm_id))

    assert discarded(world, vm_id) == ["scratch+1", "scratch"]
    assert files(world, vm_id) == {"root": ["root", "root+1"]}
    made(world, vm_id)
    assert world.ended(operation_id).state is OperationState.SUCCEEDED
    assert discarded(world, vm_id) == []


def test_disk_stays_if_the_node_refuses(world: CoreWorld) -> None:
    vm_id = stop(world, world.running(disks=DISKS))
    world.apply(removal(vm_id))

    made(world, vm_id, FULL)

    assert files(world, vm_id) == {"root": ["root"], "scratch": ["scratch"]}
    assert discarded(world, vm_id) == []


def test_vm_that_was_never_placed_has_no_file_to_delete(world: CoreWorld) -> None:
    vm_id, _ = world.create(disks=DISKS, power=Power.STOPPED)

    world.apply(removal(vm_id))

    assert (world.vm(vm_id).spec.disks, discarded(world, vm_id)) == ((ROOT,), [])


def test_refusals_name_cause_and_remedy(world: CoreWorld) -> None:
    vm_id = world.running(disks=DISKS)
    make_volume(world)
    attach(world, vm_id)
    made(world, vm_id)
    assert "stop it first" in str(world.refused(removal(vm_id)))
    stop(world, vm_id)

    assert isinstance(world.refused(removal(vm_id, "other")), NotFound)
    assert "the first disk" in str(world.refused(removal(vm_id, "root")))
    assert "volume detach" in str(world.refused(removal(vm_id, "data")))
    vm = world.vm(vm_id)
    world.state.put(replace(vm, protected=True, status=replace(vm.status, node=None)), 1)
    refusal = str(world.refused(removal(vm_id)))
    assert "vm unprotect" in refusal
    assert "has no node" in refusal


def test_removal_waits_for_the_end_of_an_upgrade(world: CoreWorld) -> None:
    vm_id = stop(world, world.running(disks=DISKS))
    level = TOPOLOGY_LEVEL - 1
    world.state.put(Cluster(id="cluster-1", cell=CELL, schema_level=level, created_at=BORN), 1)

    assert isinstance(world.refused(removal(vm_id)), UpgradeUnfinished)


def test_command_asks_before_it_deletes(cli: Cli, api: FakeApi) -> None:
    api.on("DELETE", "vms/web-1/disks/scratch", an_operation("succeeded"))

    assert cli.run("vm", "remove-disk", "web-1", "scratch") == 2
    assert api.requests == []
    assert cli.run("vm", "remove-disk", "web-1", "scratch", "--yes") == 0
    assert cli.stdout == "web-1 no longer has the disk scratch\n"

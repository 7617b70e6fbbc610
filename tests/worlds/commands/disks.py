"""Shares the fixtures of ``tests/unit/core/commands/vm/test_disks.py``."""

from __future__ import annotations

import pytest

from controlplane.commands.resources.volumes import CreateVolume
from controlplane.commands.vm.disks import AttachVolume
from controlplane.commands.vm.snapshots import TakeSnapshot
from shared.derived.problems import problem
from shared.derived.vm_properties import files_of
from shared.model import DiskSpec, Problem
from shared.records.volumes import Volume
from tests.worlds.core.world import USER, CoreWorld

ROOT = DiskSpec(name="root", size_gib=10)
FULL = problem("hypervisor", "the pool is full")


@pytest.fixture
def world() -> CoreWorld:
    return CoreWorld()


@pytest.fixture
def vm_id(world: CoreWorld) -> str:
    """Return a VM with one disk that runs."""
    return world.running(disks=(ROOT,))


def made(world: CoreWorld, vm_id: str, fault: Problem | None = None) -> None:
    """Have the node tell that it has made, or cannot make, the last change."""
    power = world.vm(vm_id).status.power_seen
    change = world.vm(vm_id).disks.change
    world.report(vm_id, power, disk_change=change, disk_fault=fault)


def files(world: CoreWorld, vm_id: str) -> dict[str, list[str]]:
    """Return what each disk is made of, without the VM's id."""
    record = world.vm(vm_id)
    return {
        each.disk: [name.removeprefix(f"{vm_id}-").removesuffix(".qcow2") for name in each.files]
        for each in files_of(vm_id, record.spec, record.disks)
    }


def discarded(world: CoreWorld, vm_id: str) -> list[str]:
    found = world.vm(vm_id).disks.discarded
    return [each.name.removeprefix(f"{vm_id}-").removesuffix(".qcow2") for each in found]


def volume(world: CoreWorld, name: str = "data") -> Volume:
    volume_id = world.state.id_by_name(Volume, name, "default")
    assert volume_id is not None
    return world.state.volumes[volume_id].record


def make_volume(world: CoreWorld, name: str = "data", **changes: object) -> str:
    given = {"size_gib": 5, "pool": "default", "protected": False} | changes
    return world.apply(
        CreateVolume(name=name, tenant="default", by=USER, **given)  # type: ignore[arg-type]
    )


def attach(world: CoreWorld, vm_id: str, name: str = "data") -> str:
    command = AttachVolume(vm_id=vm_id, volume_id=volume(world, name).id, disk=name, by=USER)
    return world.apply(command)


def snapshot(world: CoreWorld, vm_id: str, name: str) -> str:
    return world.apply(TakeSnapshot(vm_id=vm_id, name=name, quiesced=False, by=USER))


def id_of(world: CoreWorld, vm_id: str, name: str) -> str:
    return next(s.id for s in world.vm(vm_id).disks.snapshots if s.name == name)

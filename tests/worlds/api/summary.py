"""Shares the fixtures of ``tests/unit/core/services/cluster/test_summary.py``."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from shared.model import Node, Vm
from shared.parts.inventory import PoolFacts
from tests.running_vms import running_vm
from tests.worlds.api.world import BORN, World

POOLS = (
    PoolFacts(name="default", capacity_gib=100, free_gib=90),
    PoolFacts(name="san", capacity_gib=500, free_gib=400, shared=True),
)


@pytest.fixture
def world() -> World:
    world = World()
    for name in ("n1", "n2", "n3"):
        world.join(name, memory_mib=8192, pools=POOLS)
    return world


def add_vm(world: World, name: str, node: str, tenant: str = "default") -> Vm:
    at = world.state.named(Node, node)
    assert at is not None
    vm = replace(running_vm(world.ids.new("vm"), 1, at.id, at.boot_id, BORN), name=name)
    disks = tuple(replace(disk, pool="san") for disk in vm.spec.disks)
    vm = replace(vm, tenant=tenant, spec=replace(vm.spec, disks=disks))
    world.state.put(vm, world.state.revision + 1)
    return vm

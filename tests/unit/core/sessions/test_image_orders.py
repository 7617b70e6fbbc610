"""Tests which images a node must fetch for a VM, from where, and what it reports of them."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from controlplane.sessions.image_orders import image_orders
from shared.messages.protocol import ImageProgress
from shared.model import DiskSpec, ObservedPower, Vm
from shared.parts.spec_parts import DiskSource
from shared.records.images import Image
from tests.worlds.core.agent_sessions import A_WHILE_S, greeted, site
from tests.worlds.core.move_world import MoveWorld
from tests.worlds.core.world import CoreWorld

pytestmark = pytest.mark.virtual_clock

ADDRESSES = {"r1": "192.0.2.10:8444", "r3": "192.0.2.12:8444"}


def a_vm(world: CoreWorld, *, copy: bool) -> Vm:
    world.image("debian")
    disk = DiskSpec(name="root", size_gib=1, source=DiskSource(image="debian", copy=copy))
    vm_id, _ = world.create(disks=(disk,))
    world.bind(vm_id)
    return world.vm(vm_id)


def named(world: CoreWorld, vm: Vm, node_id: str | None = None) -> list[tuple[str, ...]]:
    """Return the replicas that each order names."""

    def image_of(image_id: str) -> Image | None:
        stored = world.state.images.get(image_id)
        return None if stored is None else stored.record

    orders = image_orders(vm, node_id or world.node_id, image_of, ADDRESSES)
    assert {order.id for order in orders} <= {origin.image for origin in vm.origins}
    return [order.replicas for order in orders]


@pytest.mark.parametrize("copy", [False, True])
def test_a_node_is_told_where_to_find_what_it_has_to_make_disks_of(copy: bool) -> None:
    world = CoreWorld()
    vm = a_vm(world, copy=copy)
    assert named(world, vm) == [(ADDRESSES["r1"],)], "only replicas that are registered"
    assert named(world, vm, "node-other") == []
    assert named(world, replace(vm, deleting=True)) == []


def test_only_a_disk_that_lies_over_an_image_needs_it_for_ever() -> None:
    for copy in (False, True):
        world = CoreWorld()
        vm = a_vm(world, copy=copy)
        world.permit(vm.id)
        world.report(vm.id, ObservedPower.RUNNING)
        assert len(named(world, world.vm(vm.id))) == (0 if copy else 1)


def test_migration_destination_fetches_no_image() -> None:
    world = MoveWorld()
    world.image("debian")
    disk = DiskSpec(name="root", size_gib=1, source=DiskSource(image="debian"))
    vm_id, _ = world.moving("transfer", disks=(disk,))
    assert named(world, world.vm(vm_id), world.other_id) == []
    assert len(named(world, world.vm(vm_id))) == 1


async def test_an_image_on_its_way_is_told_of_for_the_nodes_own_vms_only() -> None:
    async with site() as it:
        stream = await greeted(it, "n1")
        vm_id = await it.permitted_vm()
        await stream.send(ImageProgress(image="image-1", vm_ids=(vm_id, "vm-x"), percent=12.5))
        await asyncio.sleep(A_WHILE_S)
        assert it.progress == [ImageProgress(image="image-1", vm_ids=(vm_id,), percent=12.5)]

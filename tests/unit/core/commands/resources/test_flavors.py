"""Tests flavors: a VM takes its size from one, and keeps it when the flavor goes."""

from __future__ import annotations

from typing import Any

from controlplane.commands.read_barrier import ReadBarrier
from controlplane.commands.resources.flavors import DeleteFlavor
from controlplane.commands.vm.vms import CreateVm
from tests.worlds.api.world import SYSTEM, World
from tests.worlds.commands.flavors import create, make_flavor, world
from tests.worlds.commands.preconditions import Follower
from tests.worlds.core.world import ready_image

__all__ = ["world"]

BOOT = {"boot": {"kernel": "tiny-kernel"}}


async def test_a_vm_keeps_what_its_flavor_said_when_it_was_made(world: World) -> None:
    vm = await create(world, flavor="large", spec=BOOT)
    assert (vm.spec.vcpus, vm.spec.memory_mib, vm.flavor) == (4, 8192, "large")
    async with world.client() as client:
        assert (await client.delete("/api/v1/flavors/large")).status_code == 200
        make_flavor(world, vcpus=1)
        assert world.state.vms[vm.id].record == vm
        seen = (await client.get("/api/v1/vms/web-1")).json()
    assert (seen["flavor"], seen["spec"]["vcpus"]) == ("large", 4)


async def test_size_in_the_request_wins_over_the_flavor(world: World) -> None:
    vm = await create(world, flavor="large", spec={**BOOT, "memory_mib": 512, "vcpus": None})
    assert (vm.spec.vcpus, vm.spec.memory_mib, vm.flavor) == (4, 512, "large")


async def test_the_first_disk_is_as_large_as_the_flavor_says(world: World) -> None:
    world.state.put(ready_image(world.ids.new("image")), world.state.revision)
    of_image: dict[str, Any] = {"source": {"image": "debian"}}
    disks = [{"name": "root", **of_image}, {"name": "data", **of_image}]
    make_flavor(world, "rooted", root_gib=40)
    for flavor, sizes in (("rooted", [40, 10]), ("large", [10, 10])):
        vm = await create(world, name=flavor, flavor=flavor, spec={"disks": disks})
        assert [disk.size_gib for disk in vm.spec.disks] == sizes
    disks[0]["size_gib"] = 12
    vm = await create(world, flavor="rooted", spec={"disks": disks})
    assert [disk.size_gib for disk in vm.spec.disks] == [12, 10]


async def test_unknown_flavor_or_missing_size_is_named_with_all_other_faults(world: World) -> None:
    spec = {"boot": {"kernel": "nowhere"}, "disks": [{"name": "root"}]}
    async with world.client() as client:
        unknown = await client.post(
            "/api/v1/vms", json={"name": "a", "flavor": "huge", "spec": spec}
        )
        known = await client.post(
            "/api/v1/vms", json={"name": "a", "flavor": "large", "spec": spec}
        )
    pointers = [{error["pointer"] for error in each.json()["errors"]} for each in (unknown, known)]
    assert pointers == [
        {"/flavor", "/spec/boot/kernel"},
        {"/spec/disks/0/size_gib", "/spec/boot/kernel"},
    ]


async def test_a_flavor_that_was_made_anew_is_taken_as_it_is_now() -> None:
    """A replica that is behind finds the older one, and the leader refuses what came of it."""

    def anew(world: World) -> None:
        (flavor_id,) = world.state.flavors
        world.apply(DeleteFlavor(flavor_id=flavor_id, by=SYSTEM))
        make_flavor(world, vcpus=2)

    world = Follower(anew)
    make_flavor(world)
    vm = await create(world, flavor="large", spec=BOOT)
    assert world.kinds() == [CreateVm, ReadBarrier, CreateVm]
    assert vm.spec.vcpus == 2

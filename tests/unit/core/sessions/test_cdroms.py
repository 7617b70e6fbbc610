"""Tests CD-ROMs: requested with the VM, fetched before it starts, changed while it runs."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.commands.resources.images import DeleteImage
from controlplane.commands.vm.disks import EjectCd, InsertCd
from controlplane.sessions.image_orders import image_orders
from shared.derived.problems import problem
from shared.errors import InUse, StateConflict, ValidationFailed
from shared.model import BootSpec, DiskSpec, ObservedPower, OperationState
from shared.parts.attachments import DiskState
from shared.parts.spec_parts import Cdrom
from shared.records.images import Image, ImageFormat
from tests.image_replicas import IMAGE
from tests.worlds.agent.agent_world import VM, node
from tests.worlds.api.world import World, new_vm
from tests.worlds.core.world import USER, CoreWorld, ready_image, spec

ROOT = DiskSpec(name="root", size_gib=10)


def with_cds(world: CoreWorld, *names: str) -> dict[str, str]:
    """Have some CDs in the library, and return their ids by name."""
    ids = {name: world.image(name) for name in names}
    for image_id in ids.values():
        image = world.state.images[image_id].record
        world.state.put(replace(image, format=ImageFormat.ISO), 1)
    return ids


def in_drives(world: CoreWorld, vm_id: str) -> list[str | None]:
    return [drive.image for drive in world.vm(vm_id).spec.cdroms]


def test_a_cd_is_pinned_and_stays_as_long_as_a_vm_has_it() -> None:
    world = CoreWorld()
    ids = with_cds(world, "debian-13")
    vm_id = world.running(disks=(ROOT,), cdroms=(Cdrom(image="debian-13"),))
    record = world.vm(vm_id)
    assert record.spec.cdroms == (Cdrom(image="debian-13", pinned=ids["debian-13"]),)
    images = world.state.images
    orders = image_orders(record, world.node_id, lambda each: images[each].record, {"r1": "a"})
    assert [order.id for order in orders] == [ids["debian-13"]]
    assert isinstance(world.refused(DeleteImage(image_id=ids["debian-13"], by=USER)), InUse)


def test_cds_come_and_go_and_stay_where_the_node_refuses() -> None:
    world = CoreWorld()
    with_cds(world, "windows", "drivers")
    vm_id = world.running(disks=(ROOT,), cdroms=(Cdrom(image="windows"),))
    full = world.refused(InsertCd(vm_id=vm_id, image="drivers", by=USER))
    assert "stop the VM first" in str(full)

    def report(**fields: Any) -> None:
        change = world.vm(vm_id).disks.change
        world.report(vm_id, ObservedPower.RUNNING, disk_change=change, **fields)

    ejected = world.apply(EjectCd(vm_id=vm_id, image=None, by=USER))
    assert in_drives(world, vm_id) == [None]
    report()
    assert world.ended(ejected).state is OperationState.SUCCEEDED
    refused = world.apply(InsertCd(vm_id=vm_id, image="drivers", by=USER))
    assert in_drives(world, vm_id) == ["drivers"]
    report(disk_fault=problem("hypervisor", "no replica has it"))
    assert in_drives(world, vm_id) == [None]
    assert world.ended(refused).state is OperationState.FAILED
    report()
    assert isinstance(world.refused(EjectCd(vm_id=vm_id, image=None, by=USER)), StateConflict)


def test_inserting_a_disk_image_as_a_cd_is_refused() -> None:
    world = CoreWorld()
    world.image("debian-12")
    vm_id = world.running(disks=(ROOT,), cdroms=(Cdrom(),))
    refused = world.refused(InsertCd(vm_id=vm_id, image="debian-12", by=USER))
    assert isinstance(refused, ValidationFailed)
    assert "is a disk" in refused.errors[0].message


async def test_a_vm_is_ordered_with_an_empty_disk_and_a_cd() -> None:
    world = World()
    world.join("n1")
    cd: Image = replace(ready_image("image-1", "debian-13"), format=ImageFormat.ISO)
    world.state.put(cd, world.state.revision + 1)
    disk = {"name": "root", "size_gib": 5}
    async with world.client() as client:

        async def faults(**parts: Any) -> list[tuple[str, str]]:
            body = new_vm(boot={}, **parts)
            answer = await client.post("/api/v1/vms", json=body)
            return [(each["pointer"], each["code"]) for each in answer.json().get("errors", ())]

        assert await faults(disks=[disk]) == [("/spec/boot", "nothing_to_boot")]
        as_disk = disk | {"source": {"image": "debian-13"}}
        assert await faults(disks=[as_disk]) == [("/spec/disks/0/source/image", "not_allowed")]
        unknown = [{"image": "debian-14"}]
        assert await faults(disks=[disk], cdroms=unknown) == [("/spec/cdroms/0/image", "not_found")]
        assert await faults(disks=[disk], cdroms=[{"image": "debian-13"}]) == []
        seen = (await client.get("/api/v1/vms/web-1")).json()["spec"]["cdroms"]
    assert seen == [{"image": "debian-13", "pinned": "image-1"}]


@pytest.mark.parametrize("is_there", [True, False])
@pytest.mark.virtual_clock
async def test_a_node_fetches_a_cd_before_the_guest_has_it(is_there: bool) -> None:
    async with node() as it:
        empty = spec(boot=BootSpec(kernel="tiny-kernel"), cdroms=(Cdrom(),))
        full = replace(empty, cdroms=(Cdrom(image="cd", pinned=IMAGE),))
        orders = (it.replicas.image.order("r1"),) if is_there else ()
        if is_there:
            report = await it.wants(spec=full, images=orders)
            assert report.power is ObservedPower.RUNNING
            assert it.state.domains[VM].cdroms == [IMAGE]
            await it.driver.disks.change_cd(VM, 1, 0, None)
            await it.driver.images.delete_copy(IMAGE)
        else:
            await it.wants(spec=empty)
        change = {"disks": DiskState(change=1), "disks_change": True, "has_run": True}
        await it.wants(spec=full, images=orders, revision=11, **change)
        report = await it.later()
        assert it.state.domains[VM].cdroms == [IMAGE if is_there else None]
        assert (report.disk_change, report.disk_fault is None) == (1, is_there)

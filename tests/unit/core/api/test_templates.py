"""Tests templates: their defaults, overrides by the request, and the source of each fault."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import fields

from controlplane.api.schema import Schema, input_schema
from shared.model import BootSpec, DiskSpec, VmSpec
from shared.parts.hardware import HardwareSpec
from shared.parts.spec_parts import GuestSpec, HaSpec, MigrationSpec, PlacementSpec
from shared.records.spec_patch import (
    BootPatch,
    GuestPatch,
    HaPatch,
    HardwarePatch,
    MigrationPatch,
    PlacementPatch,
    SpecParts,
)
from tests.worlds.api.world import World
from tests.worlds.commands.flavors import create, make_flavor
from tests.worlds.core.world import ready_image

WEB: dict[str, Any] = {
    "name": "web",
    "labels": {"tier": "gold", "kind": "web"},
    "flavor": "large",
    "spec": {
        "boot": {"kernel": "tiny-kernel", "initrd": "tiny-initrd", "cmdline": "quiet"},
        "disks": [{"name": "root", "size_gib": 5}, {"name": "data", "size_gib": 6}],
        "ha": {"priority": 7},
        "placement": {"node_labels": {"zone": "a", "rack": "1"}},
    },
}


@pytest.fixture
def world() -> World:
    world = World()
    world.join("n1")
    make_flavor(world)
    make_flavor(world, "small", vcpus=1, memory_mib=256, root_gib=3)
    world.state.put(ready_image(world.ids.new("image")), world.state.revision)
    return world


async def post(world: World, path: str, body: dict[str, Any]) -> Any:
    async with world.client() as client:
        return (await client.post(f"/api/v1/{path}", json=body)).json()


async def faults(world: World, path: str, body: dict[str, Any]) -> dict[str, str]:
    problem = await post(world, path, body)
    assert problem["code"] == "validation", problem
    return {error["pointer"]: error["message"] for error in problem["errors"]}


async def test_request_overrides_the_fields_of_its_template(world: World) -> None:
    await post(world, "templates", WEB)
    vm = await create(
        world,
        template="web",
        labels={"tier": None, "owner": "ada"},
        spec={
            "boot": {"initrd": None, "cmdline": "debug"},
            "disks": [{"name": "only", "size_gib": 1}],
            "ha": None,
            "placement": {"node_labels": {"rack": None}},
            "display": False,
        },
    )
    assert vm.labels == {"kind": "web", "owner": "ada"}
    assert vm.spec == VmSpec(
        vcpus=4,
        memory_mib=8192,
        boot=BootSpec(kernel="tiny-kernel", cmdline="debug"),
        disks=(DiskSpec(name="only", size_gib=1),),
        placement=PlacementSpec(node_labels={"zone": "a"}),
        display=False,
        sockets=1,
    )
    async with world.client() as client:
        assert (await client.delete("/api/v1/templates/web")).status_code == 200
    assert world.state.vms[vm.id].record == vm


@pytest.mark.parametrize(
    ("template", "request_", "size"),
    [
        ({"flavor": "large"}, {}, (4, 8192, 5)),
        ({"flavor": "large"}, {"spec": {"vcpus": 2}}, (2, 8192, 5)),
        ({"flavor": "large", "spec": {"vcpus": 3}}, {}, (3, 8192, 5)),
        ({"flavor": "large", "spec": {"vcpus": 3}}, {"spec": {"vcpus": None}}, (4, 8192, 5)),
        ({"flavor": "large", "spec": {"vcpus": 3}}, {"flavor": "small"}, (1, 256, 3)),
        ({"spec": {"memory_mib": 99}}, {"flavor": "small", "spec": {"vcpus": 2}}, (2, 256, 3)),
        ({"spec": {"vcpus": 3, "memory_mib": 99}}, {"flavor": None}, (3, 99, 5)),
    ],
)
async def test_of_what_says_a_size_the_last_word_wins(
    world: World, template: dict[str, Any], request_: dict[str, Any], size: tuple[int, int, int]
) -> None:
    spec = {**WEB["spec"], **template.pop("spec", {})}
    await post(world, "templates", {"name": "web", "spec": spec, **template})
    vm = await create(world, template="web", **request_)
    assert (vm.spec.vcpus, vm.spec.memory_mib, vm.spec.disks[0].size_gib) == size
    assert vm.spec.disks[1].size_gib == 6


async def test_a_template_is_held_to_all_that_its_vms_would_be(world: World) -> None:
    spec = {
        "boot": {"kernel": "nowhere"},
        "disks": [{"name": "a", "pool": "gold"}, {"name": "a", "source": {"image": "none"}}],
        "guest": {"ssh_keys": ["nobody"]},
    }
    body = {"name": "template-" + "0" * 26, "flavor": "huge", "spec": spec}
    assert (await faults(world, "templates", body)).keys() == {
        "/name",
        "/flavor",
        "/spec/boot/kernel",
        "/spec/disks/0/pool",
        "/spec/disks/1/name",
        "/spec/disks/1/source/image",
        "/spec/guest/ssh_keys/0",
    }
    secret = {"name": "a", "cloud_init": {"user_data": "x"}}
    assert (await faults(world, "templates", secret)).keys() == {"/cloud_init"}
    assert not world.state.templates
    # What its VMs may add is not missed.
    parts: tuple[Any, ...] = ({}, {"boot": {"firmware": "uefi"}}, {"boot": {"cmdline": "quiet"}})
    for number, part in enumerate(parts):
        made = await post(world, "templates", {"name": f"part-{number}", "spec": part})
        assert made["spec"] == part


async def test_a_fault_is_told_where_it_was_made(world: World) -> None:
    spec = {
        "disks": [{"name": "root", "size_gib": 5, "source": {"image": "debian"}}],
        "boot": {"cmdline": "quiet"},
    }
    await post(world, "templates", {"name": "web", "flavor": "large", "spec": spec})
    (image_id,) = world.state.images
    async with world.client() as client:
        await client.delete(f"/api/v1/images/{image_id}")
        await client.delete("/api/v1/flavors/large")
    body = {"name": "a", "template": "web", "spec": {"nics": [{"network": "wan"}]}}
    async with world.client() as client:
        errors = (await client.post("/api/v1/vms", json=body)).json()["errors"]
    messages = {error["message"]: error["pointer"] for error in errors}
    assert (
        messages.pop("there is no network 'wan': see novacron network ls") == "/spec/nics/0/network"
    )
    assert set(messages.values()) == {"/template"}
    assert sorted(messages) == [
        "template 'web' is not valid at /flavor: there is no flavor 'large': see novacron flavor "
        "ls",
        "template 'web' is not valid at /spec/boot/cmdline: requires a kernel",
        "template 'web' is not valid at /spec/disks/0/source/image: there is no image 'debian'",
    ]
    assert await faults(world, "vms", {"name": "a", "template": "mail"}) == {
        "/template": "there is no template 'mail': see novacron template ls"
    }


async def test_a_dry_run_tells_what_the_vm_would_be(world: World) -> None:
    await post(world, "templates", WEB)
    plan = await post(world, "vms?dry_run=true", {"name": "a", "template": "web"})
    made_as = plan["vms"][0]["made_as"]
    assert (made_as["flavor"], made_as["labels"]) == ("large", WEB["labels"])
    assert (made_as["spec"]["vcpus"], made_as["spec"]["ha"]["priority"]) == (4, 7)
    vm = await create(world, name="a", template="web")
    async with world.client() as client:
        assert (await client.get(f"/api/v1/vms/{vm.id}")).json()["spec"] == made_as["spec"]


@pytest.mark.parametrize(
    ("whole", "parts"),
    [
        (VmSpec, SpecParts),
        (BootSpec, BootPatch),
        (GuestSpec, GuestPatch),
        (PlacementSpec, PlacementPatch),
        (HaSpec, HaPatch),
        (MigrationSpec, MigrationPatch),
        (HardwareSpec, HardwarePatch),
    ],
)
def test_every_part_of_a_spec_can_be_said_within_the_same_limits(whole: Any, parts: Any) -> None:
    assert [field.name for field in fields(parts)] == [field.name for field in fields(whole)]
    limits, own = (
        input_schema(kind)["$defs"][kind.__name__]["properties"] for kind in (whole, parts)
    )
    assert {name for name in own if not _same(own[name], limits[name])} <= {
        # Objects are merged part by part, and what is merged is held to its length afterwards.
        *("boot", "placement", "ha", "migration", "guest", "hardware", "node_labels"),
        "container",
        # Their sizes may be left out.
        "disks",
    }


def _same(part: Schema, whole: Schema) -> bool:
    def choices(schema: Schema) -> list[Schema]:
        given = [schema, *schema.get("anyOf", ())]
        plain = [{k: v for k, v in each.items() if k not in ("default", "anyOf")} for each in given]
        return [each for each in plain if each and each != {"type": "null"}]

    return choices(part) == choices(whole)

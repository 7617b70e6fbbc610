"""Tests spec.sockets: its default, its changes, the domain's topology, and the Windows finding."""

from __future__ import annotations

from typing import Any

import pytest
from lxml import etree
from msgspec.structs import replace

from agent.libvirt.xml.domain import build_domain_xml
from controlplane.cli.vm.fields import spec_fields
from controlplane.commands.upgrade import STORAGE_LEVEL
from controlplane.services.checks.vms import check_vm
from controlplane.services.spec.vm_copies import copied_spec
from sdk.views.plan import PlannedSpec
from sdk.views.vm import VmSpec as ShownSpec
from shared.model import VmSpec
from shared.parts.cpu_models import PASSTHROUGH, QEMU64
from shared.parts.hardware import HardwareSpec
from shared.parts.next_size import NextSize
from tests.worlds.agent.domain_xml import definition, layout
from tests.worlds.api.hardware import order
from tests.worlds.cli.fake_api import Cli, FakeApi, a_vm, an_operation
from tests.worlds.cli.fixtures import api, cell, cli
from tests.worlds.commands.vm_changes import VMS, WEB, ResizeWorld, spec, world

__all__ = ["api", "cell", "cli", "world"]


def created(world: ResizeWorld) -> VmSpec:
    (vm,) = (stored.record for stored in world.state.vms.values() if stored.record.name == "web-2")
    return vm.spec


def pointers(answer: Any) -> list[str]:
    return [error["pointer"] for error in answer.json()["errors"]]


@pytest.mark.parametrize(
    ("fields", "sockets"), [({}, 1), ({"sockets": 2}, 2), ({"sockets": None}, None)]
)
async def test_new_vm_has_one_socket_unless_the_request_says_otherwise(
    world: ResizeWorld, fields: dict[str, Any], sockets: int | None
) -> None:
    async with world.client() as client:
        assert (await client.post(VMS, json=order(vcpus=4, **fields))).is_success
    assert created(world).sockets == sockets


async def test_template_gives_its_sockets_to_any_size_that_fits(world: ResizeWorld) -> None:
    async with world.client() as client:
        template = {"name": "dual", "spec": {"sockets": 2}}
        assert (await client.post("/api/v1/templates", json=template)).is_success
        uneven = await client.post(VMS, json=order(vcpus=3) | {"template": "dual"})
        assert (await client.post(VMS, json=order(vcpus=4) | {"template": "dual"})).is_success
    assert "3 vCPUs cannot be divided evenly among 2 sockets" in uneven.text
    assert created(world).sockets == 2


async def test_topology_and_boot_order_wait_for_the_end_of_the_upgrade(world: ResizeWorld) -> None:
    world.put(spec=replace(world.vm.spec, sockets=None))
    async with world.client() as client:
        await world.stop(client)
        (stored,) = world.state.clusters.values()
        world.state.put(replace(stored.record, schema_level=STORAGE_LEVEL), stored.revision)
        answers = [
            await client.patch(WEB, json=spec(sockets=1)),
            await client.patch(WEB, json=spec(hardware={"boot_all_disks": True})),
            await client.post(VMS, json=order(sockets=1)),
            await client.post("/api/v1/templates", json={"name": "t", "spec": {"sockets": 1}}),
        ]
        assert (await client.post(VMS, json=order(vcpus=4))).is_success
    assert [answer.json()["code"] for answer in answers] == ["upgrade_unfinished"] * 4
    assert created(world).sockets is None


async def test_sockets_change_only_while_the_vm_is_stopped(world: ResizeWorld) -> None:
    world.put(spec=replace(world.vm.spec, vcpus=4, sockets=None))
    async with world.client() as client:
        refused = await client.patch(WEB, json=spec(sockets=2))
        assert "topology of 'web-1' cannot be changed while it is Running" in refused.text
        await world.stop(client)
        assert (await client.patch(WEB, json=spec(sockets=2))).is_success
    assert world.vm.spec.sockets == 2


async def test_present_and_next_size_must_be_a_multiple_of_the_sockets(world: ResizeWorld) -> None:
    async with world.client() as client:
        await world.stop(client)
        next_size = NextSize(vcpus=2, memory_mib=512)
        world.put(spec=replace(world.vm.spec, vcpus=4, sockets=2), next_size=next_size)
        before = world.vm
        answers = [
            await client.patch(WEB, json=spec(vcpus=3)),
            await client.patch(WEB, json={"next_size": {"vcpus": 1}}),
            await client.patch(WEB, json=spec(sockets=3)),
            await client.patch(WEB, json=spec(sockets=4)),
        ]
    assert [set(pointers(answer)) for answer in answers] == [
        {"/spec/vcpus"},
        {"/next_size/vcpus"},
        {"/spec/sockets"},
        {"/spec/sockets"},
    ]
    assert world.vm == before


@pytest.mark.parametrize("sockets", [None, 2])
def test_clones_and_restored_vms_keep_the_topology(world: ResizeWorld, sockets: int | None) -> None:
    original = replace(world.vm, spec=replace(world.vm.spec, vcpus=4, sockets=sockets))
    assert copied_spec(original, ()).sockets == sockets


@pytest.mark.parametrize("model", [QEMU64, PASSTHROUGH])
@pytest.mark.parametrize(
    ("vcpus", "sockets", "topology"),
    [(8, None, []), (8, 1, ["1", "8", "1"]), (8, 2, ["2", "4", "1"]), (6, 4, ["2", "3", "1"])],
)
def test_domain_has_the_topology_of_its_spec(
    model: str, vcpus: int, sockets: int | None, topology: list[str]
) -> None:
    wanted = definition()
    wanted = replace(wanted, spec=replace(wanted.spec, vcpus=vcpus, sockets=sockets))
    root = etree.fromstring(build_domain_xml(wanted, replace(layout(), cpu_model=model)))
    assert root.xpath("./cpu/topology/@*") == topology


@pytest.mark.parametrize(
    ("windows", "vcpus", "sockets", "is_named"),
    [
        (True, 4, None, True),
        (True, 8, 4, True),
        (True, 2, None, False),
        (True, 8, 2, False),
        (False, 8, None, False),
    ],
)
def test_doctor_names_windows_guests_with_more_than_two_sockets(
    world: ResizeWorld, windows: bool, vcpus: int, sockets: int | None, is_named: bool
) -> None:
    hardware = HardwareSpec(windows=windows)
    vm = replace(
        world.vm, spec=replace(world.vm.spec, vcpus=vcpus, sockets=sockets, hardware=hardware)
    )
    issues = check_vm(vm, None, world.clock.now(), sees_nodes=True)
    assert [issue.code for issue in issues] == ["vm_windows_sockets"] * is_named


def test_commands_send_and_show_the_sockets(cli: Cli, api: FakeApi) -> None:
    api.on("POST", "vms", an_operation("succeeded"))
    api.on("PATCH", "vms/web-1", a_vm())
    assert cli.run("vm", "create", "web-1", "--sockets", "2", "--no-wait") == 0
    assert cli.run("vm", "set", "web-1", "--sockets", "2") == 0
    sent = (*api.sent("POST"), *api.sent("PATCH"))
    assert [request.json()["spec"] for request in sent] == [{"sockets": 2}] * 2
    assert ("Sockets", "2, with 4 cores each") in spec_fields(
        PlannedSpec(spec=ShownSpec(vcpus=8, sockets=2))
    )

"""Tests `--os windows`, the settings for TPM, Secure Boot and boot order, and generation IDs."""

from __future__ import annotations

from typing import Any

import pytest
from lxml import etree
from msgspec.structs import replace

from agent.drift.differences import differences
from agent.hypervisor.definitions import Definition, Definitions
from agent.libvirt.xml.domain import build_domain_xml
from controlplane.commands.upgrade import STORAGE_LEVEL
from controlplane.scheduler.moves import cold_request, move_request, restart_request
from controlplane.scheduler.planner import Planner
from controlplane.scheduler.request import SchedulerSettings
from controlplane.scheduler.snapshot import build_snapshot
from controlplane.scheduler.standbys import StandbyPreference, copies_request, place_standby
from shared.model import BootSpec, DiskSpec, Vm
from shared.parts.hardware import DiskBus, HardwareSpec, NicModel
from shared.parts.inventory import CpuFacts
from shared.parts.spec_parts import BootDevice, Firmware
from tests.worlds.agent.domain_xml import definition, layout
from tests.worlds.api.hardware import order
from tests.worlds.api.world import World
from tests.worlds.cli.fake_api import Cli, FakeApi, a_vm, an_operation
from tests.worlds.cli.fixtures import api, cell, cli
from tests.worlds.commands.vm_changes import VMS, WEB, ResizeWorld, spec, world
from tests.worlds.scheduler.cluster_text import make_node, make_vm

__all__ = ["api", "cell", "cli", "world"]

V2 = CpuFacts(model="Nehalem", models=("qemu64", "x86-64-v2"))
SECURE = BootSpec(firmware=Firmware.UEFI, secure_boot=True)
WINDOWS = HardwareSpec(disk_bus=DiskBus.SATA, nic_model=NicModel.E1000E, windows=True, tpm=True)
DISKS = (DiskSpec(name="root", size_gib=1),)
PXE = {"boot": {"order": ["net"]}}


def named(world: World, name: str) -> Vm:
    return next(stored.record for stored in world.state.vms.values() if stored.record.name == name)


def pointers(answer: Any) -> list[str]:
    return sorted(error["pointer"] for error in answer.json()["errors"])


async def post(world: World, path: str, **body: Any) -> Any:
    async with world.client() as client:
        answer = await client.post(f"/api/v1/{path}", json=body)
    assert answer.is_success, answer.text
    return answer


async def office(root_gib: int = 20, **facts: Any) -> World:
    world = World()
    world.join("n1", cpu=V2, **facts)
    await post(world, "flavors", name="large", vcpus=2, memory_mib=512, root_gib=root_gib)
    await post(world, "networks", name="lan")
    return world


@pytest.mark.parametrize(("root_gib", "size_gib"), [(20, 64), (80, 80)])
async def test_preset_gives_what_windows_setup_needs(root_gib: int, size_gib: int) -> None:
    world = await office(root_gib)
    await post(world, "vms", name="pc", os="windows", flavor="large", spec=PXE)
    made = named(world, "pc").spec
    assert (made.hardware, replace(made.boot, order=())) == (WINDOWS, SECURE)
    assert (made.display, made.sockets, made.nics[0].network) == (True, 1, "lan")
    assert [disk.size_gib for disk in made.disks] == [size_gib]

    await post(world, "templates", name="win", os="windows", flavor="large", spec=PXE)
    await post(world, "vms", name="pc-2", template="win", spec={"nics": [{"network": "lan"}]})
    assert named(world, "pc-2").spec == made


async def test_request_overrides_the_preset_which_guesses_no_network() -> None:
    world = await office()
    await post(world, "networks", name="dmz")
    own = {"boot": {"secure_boot": False, "kernel": "tiny-kernel"}, "hardware": {"tpm": False}}
    await post(world, "vms", name="pc", os="windows", flavor="large", spec=own)
    made = named(world, "pc").spec
    assert (made.hardware, made.nics) == (replace(WINDOWS, tpm=False), ())


async def test_one_answer_has_all_reasons(world: ResizeWorld) -> None:
    boot = {"firmware": "bios", "kernel": "tiny-kernel", "order": ["disk", "disk"]}
    async with world.client() as client:
        created = await client.post(VMS, json=order(boot=boot) | {"os": "windows"})
        changed = await client.patch(WEB, json=spec(boot={"secure_boot": True}))
    secure = ["/spec/boot/secure_boot"]
    assert pointers(created) == ["/spec/boot/order", "/spec/boot/order/1", *secure * 2, "/spec/cpu"]
    assert "SSE4.2" in created.text
    assert pointers(changed) == secure * 3
    assert "only while the VM is stopped" in changed.text


@pytest.mark.parametrize(
    "change", [PXE, {"boot": {"secure_boot": True}}, {"hardware": {"tpm": True}}]
)
async def test_change_needs_a_stopped_vm_and_a_finalized_upgrade(
    world: ResizeWorld, change: dict[str, Any]
) -> None:
    world.put(spec=replace(world.vm.spec, boot=BootSpec(firmware=Firmware.UEFI), sockets=None))
    (stored,) = world.state.clusters.values()
    async with world.client() as client:
        assert "while it is Running" in (await client.patch(WEB, json=spec(**change))).text
        await world.stop(client)
        world.put(status=replace(world.vm.status, node=None))
        before = world.vm.spec
        world.state.put(replace(stored.record, schema_level=STORAGE_LEVEL), stored.revision)
        assert "upgrade_unfinished" in (await client.patch(WEB, json=spec(**change))).text
        world.state.put(stored.record, stored.revision)
        answer = await client.patch(WEB, json=spec(**change))
    assert world.vm.spec != before, answer.text


async def test_reset_of_all_hardware_removes_no_tpm(world: ResizeWorld) -> None:
    async with world.client() as client:
        await world.stop(client)
        world.put(spec=replace(world.vm.spec, hardware=WINDOWS))
        assert pointers(await client.patch(WEB, json=spec(hardware=None))) == ["/spec/hardware"]


async def test_replica_without_a_key_file_refuses_a_tpm(world: ResizeWorld) -> None:
    world.context = replace(world.context, encryptor=None)
    async with world.client() as client:
        created = await client.post(VMS, json=order(hardware={"tpm": True}))
        changed = await client.patch(WEB, json=spec(hardware={"tpm": True}))
    assert ["no key for TPM states" in answer.text for answer in (created, changed)] == [True] * 2


async def test_explain_names_the_missing_packages() -> None:
    world = await office(tpm=False, secure_boot=False)
    await post(world, "vms", name="pc", os="windows", flavor="large", spec=PXE)
    async with world.client() as client:
        plan = (await client.get(f"{VMS}/pc/placement")).text
    assert "install swtpm and swtpm-tools" in plan
    assert "install ovmf" in plan


@pytest.mark.parametrize("lacks", ["tpm", "secure_boot"])
def test_moves_restarts_and_standbys_avoid_a_node_without_support(lacks: str) -> None:
    nodes = []
    for name in ("n1", "n2", "n3"):
        node = make_node(name, cpus="8", memory="4096", pools="default:100:100")
        facts = {"tpm": True, "secure_boot": True, lacks: name != "n2"}
        nodes.append(replace(node, inventory=replace(node.inventory, **facts)))
    plain = make_vm("a", vcpus="1", memory="256")
    vm = replace(plain, spec=replace(plain.spec, boot=SECURE, hardware=WINDOWS))
    planner = Planner(build_snapshot(nodes, (), SchedulerSettings()))
    for request in (move_request, cold_request, restart_request):
        assert list(planner.fitting(request(plain, nodes[0])))[1:] == [True, True]
        assert list(planner.fitting(request(vm, nodes[0])))[1:] == [False, True]
    copies, preferred = copies_request(vm, {"default": 1}), StandbyPreference(node="node-n2")
    assert place_standby(planner, copies, "node-n1", preferred).node.name == "n3"


async def test_only_vms_created_after_the_upgrade_have_a_generation_id(world: ResizeWorld) -> None:
    world.put(spec=replace(world.vm.spec, disks=DISKS))
    await post(world, "vms/web-1/actions/clone", name="copy")
    (stored,) = world.state.clusters.values()
    world.state.put(replace(stored.record, schema_level=STORAGE_LEVEL), stored.revision)
    await post(world, "vms", **order())
    assert len({named(world, name).generation_id for name in ("web-1", "copy")} - {""}) == 2
    assert named(world, "web-2").generation_id == ""


@pytest.mark.parametrize("has_id", [True, False])
async def test_revert_changes_a_generation_id_and_adds_none(
    world: ResizeWorld, has_id: bool
) -> None:
    first = world.vm.generation_id if has_id else ""
    world.put(generation_id=first, spec=replace(world.vm.spec, disks=DISKS))
    async with world.client() as client:
        await world.stop(client)
    await post(world, "vms/web-1/snapshots", name="before")
    world.put(disks_before=None, status=replace(world.vm.status, disk_change=world.vm.disks.change))
    assert world.vm.generation_id == first
    await post(world, "vms/web-1/snapshots/before/actions/revert")
    assert (bool(world.vm.generation_id), world.vm.generation_id != first) == (has_id, has_id)


def test_domain_numbers_its_boot_devices_and_keeps_its_tpm_state() -> None:
    wanted, boot = definition(), replace(SECURE, order=(BootDevice.CDROM,))
    wanted = replace(wanted, spec=replace(wanted.spec, boot=boot, hardware=WINDOWS, disks=DISKS))
    paths = replace(layout(), disk_paths=("/pool/root",), cdrom_paths=(None, None))
    root = etree.fromstring(build_domain_xml(wanted, paths))
    assert root.xpath("./devices/disk[@device='disk']/boot/@order") == ["3"]
    assert root.xpath("./devices/disk[@device='cdrom']/boot/@order") == ["1", "2"]
    assert root.xpath("./os/boot | ./genid | ./devices/interface/boot") == []
    assert root.xpath("./devices/tpm/backend/@persistent_state") == ["yes"]


@pytest.mark.parametrize(
    ("recorded", "defined", "count"),
    [(True, True, 0), (False, False, 0), (True, False, 2), (False, True, 1)],
)
def test_changes_by_other_tools_are_reported(recorded: bool, defined: bool, count: int) -> None:
    wanted = definition().spec
    wanted = replace(wanted, boot=SECURE, hardware=WINDOWS) if recorded else wanted
    size = (wanted.vcpus, wanted.memory_mib)
    domain = Definition(
        vcpus=size[0], memory_mib=size[1], given=size, tpm=defined, secure_boot=defined
    )
    seen = Definitions(live=domain, persistent=domain)
    assert len(differences("vm", wanted, (), (), seen, ())) == count
    assert differences("vm", wanted, (), (), replace(seen, live=None), ()) == ()


def test_commands_send_the_settings(cli: Cli, api: FakeApi) -> None:
    api.on("POST", "vms", an_operation("succeeded"))
    api.on("PATCH", "vms/web-1", a_vm())
    options = ("--hardware", "windows", "--tpm", "--no-secure-boot", "--boot", "cdrom, Disk")
    assert cli.run("vm", "create", "web-1", "--os", "windows", *options, "--no-wait") == 0
    assert cli.run("vm", "set", "web-1", *options) == 0
    assert cli.run("vm", "set", "web-1", "--boot", "default") == 0
    assert cli.run("vm", "set", "web-1", "--boot", "usb") == 2
    created, changed, reset = (sent.json() for sent in (*api.sent("POST"), *api.sent("PATCH")))
    boot = {"secure_boot": False, "order": ["cdrom", "disk"]}
    assert changed == spec(boot=boot, hardware={"windows": True, "tpm": True})
    assert created == changed | {"name": "web-1", "os": "windows"}
    assert reset == spec(boot={"order": []})


def test_removing_a_tpm_warns_and_asks(cli: Cli, api: FakeApi) -> None:
    vm = a_vm()
    vm["spec"]["hardware"] = {"tpm": True}
    api.on("GET", "vms/web-1", vm)
    api.on("PATCH", "vms/web-1", vm)
    assert cli.run("vm", "set", "web-1", "--no-tpm") == 2
    assert "BitLocker" in cli.stderr
    assert cli.run("vm", "set", "web-1", "--no-tpm", "--yes") == 0
    assert ["dry_run" in sent.query for sent in api.sent("PATCH")] == [True, True, False]

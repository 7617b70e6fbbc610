"""Tests spec.hardware: who may have which devices, the switch to virtio, and the domain's XML."""

from __future__ import annotations

import pytest
from lxml import etree
from msgspec.structs import replace

from agent.libvirt.xml.domain import build_domain_xml
from controlplane.commands.upgrade import HARDWARE_LEVEL
from controlplane.services.spec.hardware import hardware_faults
from controlplane.services.spec.vm_copies import copied_spec
from shared.model import NicSpec
from shared.parts.hardware import DiskBus, HardwareSpec, NicModel
from tests.worlds.agent.domain_xml import definition, layout
from tests.worlds.api.hardware import order
from tests.worlds.cli.fake_api import Cli, FakeApi, a_vm, an_operation
from tests.worlds.cli.fixtures import api, cell, cli
from tests.worlds.commands.vm_changes import VMS, WEB, ResizeWorld, spec, world

__all__ = ["api", "cell", "cli", "world"]

VMWARE = HardwareSpec(disk_bus=DiskBus.PVSCSI, nic_model=NicModel.VMXNET3)


async def test_stopped_vm_switches_to_virtio_and_back(world: ResizeWorld) -> None:
    world.put(spec=replace(world.vm.spec, hardware=VMWARE))
    async with world.client() as client:
        refused = await client.patch(WEB, json=spec(hardware={"virtio": True}))
        assert "hardware of 'web-1' cannot be changed while it is Running" in refused.text
        await world.stop(client)
        assert (await client.patch(WEB, json=spec(hardware={"virtio": True}))).is_success
        assert world.vm.spec.hardware == replace(VMWARE, virtio=True)
        assert (await client.patch(WEB, json=spec(hardware={"virtio": False}))).is_success
        assert world.vm.spec.hardware == VMWARE


async def test_all_faults_of_devices_are_told_at_once(world: ResizeWorld) -> None:
    wrong = order(
        boot={"firmware": "uefi", "kernel": None},
        hardware={"disk_bus": "pvscsi"},
        nics=[{"network": "lan", "slot": 192}] * 2,
    )
    async with world.client() as client:
        refused = await client.post(VMS, json=wrong)
        changed = await client.patch(WEB, json=spec(hardware={"disk_bus": "ide"}))
    faults = {each["pointer"]: each["message"] for each in refused.json()["errors"]}
    assert "sata" in faults["/spec/hardware/disk_bus"]
    assert "slot of another NIC" in faults["/spec/nics/1/slot"]
    assert [each["pointer"] for each in changed.json()["errors"]] == ["/spec/hardware/disk_bus"]


async def test_devices_wait_for_the_end_of_the_upgrade(world: ResizeWorld) -> None:
    async with world.client() as client:
        await world.stop(client)
        (stored,) = world.state.clusters.values()
        world.state.put(replace(stored.record, schema_level=HARDWARE_LEVEL), stored.revision)
        answers = [
            await client.patch(WEB, json=spec(hardware={"windows": True})),
            await client.post(VMS, json=order(hardware={"disk_bus": "sata"})),
            await client.post(VMS, json=order(nics=[{"network": "lan", "slot": 18}])),
        ]
    assert [each.json()["code"] for each in answers] == ["upgrade_unfinished"] * 3


def test_device_in_a_backup_of_a_later_release_is_refused(world: ResizeWorld) -> None:
    later = replace(world.vm.spec, hardware=HardwareSpec(nic_model=NicModel("rtl8139")))
    assert [each.pointer for each in hardware_faults(later)] == ["/spec/hardware/nic_model"]


def test_clones_and_restored_vms_keep_devices_and_slots(world: ResizeWorld) -> None:
    nics = (NicSpec(network="lan", mac="52:54:00:00:00:01", slot=192),)
    copy = copied_spec(
        replace(world.vm, spec=replace(world.vm.spec, hardware=VMWARE, nics=nics)), ()
    )
    assert (copy.hardware, copy.nics) == (VMWARE, (NicSpec(network="lan", slot=192),))


def domain(hardware: HardwareSpec, domain_type: str = "kvm") -> etree._Element:
    wanted = definition()
    wanted = replace(wanted, spec=replace(wanted.spec, hardware=hardware))
    return etree.fromstring(build_domain_xml(wanted, layout(domain_type=domain_type)))


@pytest.mark.parametrize(
    ("hardware", "bus", "model"),
    [
        (VMWARE, "scsi", "vmxnet3"),
        (replace(VMWARE, virtio=True), "virtio", "virtio"),
        # Its disks keep their names, and it has that driver.
        (replace(VMWARE, virtio=True, disk_bus=DiskBus.VIRTIO_SCSI), "scsi", "virtio"),
    ],
)
def test_domain_has_the_devices_in_use(hardware: HardwareSpec, bus: str, model: str) -> None:
    root = domain(hardware)
    assert root.xpath("./devices/disk/target/@bus") == [bus] * 2
    assert root.xpath("./devices/interface/model/@type") == [model] * 2


def test_windows_gets_its_clock_and_tablet_and_under_kvm_hyper_v() -> None:
    windows = HardwareSpec(windows=True, virtio=True)
    root = domain(windows)
    assert root.xpath("./clock/@offset | ./devices/input/@bus") == ["localtime", "usb"]
    assert root.xpath("./features/hyperv/stimer/@state") == ["on"]
    assert domain(windows, "qemu").xpath("./features/hyperv") == []


def test_command_sends_devices_and_the_names_of_nics(cli: Cli, api: FakeApi) -> None:
    api.on("POST", "vms", an_operation("succeeded"))
    options = ("--hardware", "pvscsi, VMXNET3,windows", "--nic", "lan=fd00::7@ens192", "--no-wait")
    assert cli.run("vm", "create", "web-1", *options) == 0
    assert api.sent("POST")[0].json()["spec"] == {
        "hardware": {
            "disk_bus": "pvscsi",
            "nic_model": "vmxnet3",
            "windows": True,
            "virtio": False,
        },
        "nics": [{"network": "lan", "address": "fd00::7", "slot": 192}],
    }


def test_command_switches_and_refuses_words_that_do_not_fit(cli: Cli, api: FakeApi) -> None:
    api.on("PATCH", "vms/web-1", a_vm())
    for word in ("virtio", "original"):
        assert cli.run("vm", "set", "web-1", "--hardware", word) == 0
    for words, why in (("ide", "'ide': choose from"), ("sata,pvscsi", "mutually exclusive")):
        assert cli.run("vm", "set", "web-1", "--hardware", words) == 2
        assert why in cli.stderr
    sent = [each.json()["spec"]["hardware"] for each in api.sent("PATCH")]
    assert sent == [{"virtio": True}, {"virtio": False}]


def test_all_disks_get_a_boot_order_and_the_cd_follows_the_first() -> None:
    wanted = definition()
    wanted = replace(wanted, spec=replace(wanted.spec, hardware=HardwareSpec(boot_all_disks=True)))
    with_drives = replace(layout(), cdrom_paths=("/cd.iso", None), seed_path="/seed")
    root = etree.fromstring(build_domain_xml(wanted, with_drives))
    orders = {
        disk.xpath("string(target/@dev)"): disk.xpath("string(boot/@order)")
        for disk in root.iterfind("./devices/disk[boot]")
    }
    assert orders == {"vda": "1", "sda": "2", "vdb": "3"}
    assert root.find("./os/boot") is None, "libvirt refuses both kinds of boot order together"
    assert not domain(HardwareSpec()).xpath("//boot")

"""Guests with the devices that they had elsewhere: they boot, take volumes, and migrate."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from lxml import etree
from msgspec.structs import replace

from agent.hypervisor.disk_plan import WantedDisk
from agent.hypervisor.port import DomainDefinition
from shared.journals.migration import EndState
from shared.model import BootSpec, DiskSpec, NicSpec
from shared.parts.hardware import DiskBus, HardwareSpec, NicModel
from shared.parts.spec_parts import HOT_PLUG_PORTS, Cdrom, Firmware, Watchdog
from tests.contract.disks.disk_files import qemu_img
from tests.contract.hypervisor_worlds import LibvirtWorld
from tests.contract.libvirt_process import LibvirtProcess, libvirt_pair
from tests.contract.migration.migration_worlds import LibvirtMigrationWorld
from tests.worlds.contract.boot_media import bootable_disk
from tests.worlds.contract.hypervisor import (
    NAME,
    console,
    definition,
    run_guest,
    until,
    until_counts,
)
from tests.worlds.contract.hypervisor_migration import set_out, state_of
from tests.worlds.contract.libvirt_migration import process_of, world

__all__ = ["world"]

pytestmark = pytest.mark.libvirt

BUSES = [each for each in DiskBus if each is not DiskBus.UNKNOWN]
MODELS = [each for each in NicModel if each is not NicModel.UNKNOWN]
VMWARE = HardwareSpec(disk_bus=DiskBus.PVSCSI, nic_model=NicModel.VMXNET3, windows=True)
ROOT = DiskSpec(name="root", size_gib=1)


@pytest.fixture(scope="module")
def pair(debian_root: Path | None) -> Iterator[tuple[LibvirtProcess, LibvirtProcess]]:
    with libvirt_pair(debian_root) as processes:
        yield processes


def guest(
    hardware: HardwareSpec, disks: tuple[DiskSpec, ...], slots: tuple[int | None, ...] = ()
) -> DomainDefinition:
    nics = tuple(NicSpec(network="lan", slot=slot) for slot in slots)
    wanted = definition(disks=disks, nics=nics)
    return replace(wanted, spec=replace(wanted.spec, hardware=hardware))


def many_disks(count: int) -> tuple[DiskSpec, ...]:
    return (ROOT, *(DiskSpec(name=f"data-{n}", size_gib=1) for n in range(1, count)))


async def make_disks(world: LibvirtWorld, wanted: DomainDefinition) -> None:
    for file in wanted.volumes():
        await world.driver.ensure_volume(file.pool, file.name, 1)


@pytest.mark.parametrize(
    ("bus", "firmware"),
    [
        *((bus, Firmware.BIOS) for bus in BUSES),
        (DiskBus.SATA, Firmware.UEFI),
        pytest.param(DiskBus.VIRTIO_SCSI, Firmware.UEFI, marks=pytest.mark.long),
    ],
)
async def test_firmware_boots_the_first_disk(
    world: LibvirtMigrationWorld, bus: DiskBus, firmware: Firmware, tmp_path: Path
) -> None:
    wanted = guest(HardwareSpec(disk_bus=bus), many_disks(2))
    spec = replace(wanted.spec, boot=BootSpec(firmware=firmware), cdroms=(Cdrom(),))
    await make_disks(world.one, wanted)
    sign = bootable_disk(tmp_path / "raw", firmware)
    root = process_of(world).pool_dir / wanted.volumes()[0].name
    qemu_img("convert", "-n", "-f", "raw", "-O", "qcow2", tmp_path / "raw", root)
    await run_guest(world.one.driver, replace(wanted, spec=spec))

    async def has_booted() -> bool:
        return re.search(sign, await console(world.one.driver)) is not None

    await until(has_booted, "its disk boots")


def free_ports(process: LibvirtProcess) -> int:
    root = etree.fromstring(process.virsh("dumpxml", NAME))
    ports = root.iterfind("./devices/controller[@model='pcie-root-port']")
    taken = {int(each.get("bus"), 0) for each in root.iterfind(".//address[@type='pci']")}
    return sum(int(port.get("index")) not in taken for port in ports)


@pytest.mark.parametrize(("number", "bus"), list(enumerate(BUSES)))
async def test_largest_guest_starts_and_has_its_free_ports(
    world: LibvirtMigrationWorld, number: int, bus: DiskBus
) -> None:
    hardware = HardwareSpec(disk_bus=bus, nic_model=MODELS[number % len(MODELS)], windows=True)
    slots = (None, 1, 18, 31, 32, 192, 8191, None) if number % 2 else (None, 1, 18, 31)
    wanted = guest(hardware, many_disks(16), slots)
    inside = replace(wanted.spec.guest, watchdog=Watchdog.RESET)
    wanted = replace(wanted, spec=replace(wanted.spec, cdroms=(Cdrom(),) * 4, guest=inside))
    await make_disks(world.one, wanted)
    await run_guest(world.one.driver, wanted)
    assert free_ports(process_of(world)) == HOT_PLUG_PORTS


def slots_of(process: LibvirtProcess) -> list[int]:
    tree = process.virsh("qemu-monitor-command", "--hmp", NAME, "info qtree")
    return [int(each) for each in re.findall(r"^ +slot = ([1-9]\d*) ", tree, re.MULTILINE)]


@pytest.mark.parametrize(
    "bus",
    [
        DiskBus.PVSCSI,
        *(pytest.param(each, marks=pytest.mark.long) for each in (DiskBus.LSI_SAS, DiskBus.SATA)),
    ],
)
async def test_guest_migrates_with_its_slots_and_a_volume_between_its_disks(
    world: LibvirtMigrationWorld, pair: tuple[LibvirtProcess, LibvirtProcess], bus: DiskBus
) -> None:
    volume = DiskSpec(name="orders", size_gib=1, volume="volume-1")
    disks = (ROOT, volume, DiskSpec(name="data", size_gib=1))
    wanted = guest(replace(VMWARE, disk_bus=bus), disks, (192, 18))
    for end in (world.one, world.two):
        await make_disks(end, wanted)
    await run_guest(world.one.driver, wanted)
    await until_counts(world.one.driver)

    await (await set_out(world, wanted, copied=tuple(disk.name for disk in disks)))

    destination = world.two.driver
    assert await state_of(destination) is EndState.RUNNING
    await until_counts(destination)
    assert sorted(slots_of(pair[1])) == [18, 192]
    await destination.ensure_volume("default", "volume-2.qcow2", 1)
    more = WantedDisk(name="more", pool="default", size_gib=1, files=("volume-2.qcow2",))
    await destination.disks.attach(NAME, 2, more)
    attached = {each.target: each.files for each in await destination.disks.attached(NAME, 2)}
    assert (len(attached), attached["vdd"]) == (4, more.files)

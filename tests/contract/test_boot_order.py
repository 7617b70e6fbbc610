"""Tests the boot order, the generation ID and the hardware for Windows with real guests."""

from __future__ import annotations

import re
import struct
from collections.abc import Iterator
from pathlib import Path

import pytest
from lxml import etree
from msgspec.structs import replace

from agent.hypervisor.definitions import read_definition
from agent.hypervisor.port import DomainDefinition
from agent.libvirt.storage.images import file_of_copy
from shared.model import BootSpec, DiskSpec, NicSpec
from shared.parts.hardware import DiskBus, HardwareSpec, NicModel
from shared.parts.spec_parts import BootDevice, Cdrom, Firmware
from tests.contract.disks.disk_files import qemu_img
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
from tests.worlds.contract.hypervisor_migration import set_out
from tests.worlds.contract.libvirt_migration import process_of, world

__all__ = ["world"]

pytestmark = pytest.mark.libvirt

INSTALLER = "image-0000000000000000000000001"
CD_SECTOR = 2048
FIRST_ID = "0b9d6c1e-52f7-5a43-8c1d-7e2f4a6b8c90"
SECOND_ID = "7f1c2d3e-0a4b-5c6d-9e8f-102132435465"


@pytest.fixture(scope="module")
def pair(debian_root: Path | None) -> Iterator[tuple[LibvirtProcess, LibvirtProcess]]:
    with libvirt_pair(debian_root) as processes:
        yield processes


def el_torito(raw: Path, firmware: Firmware) -> bytes:
    """Return a CD without files that boots ``raw``; its catalog is in sector 19."""
    image = raw.read_bytes()
    size = 21 + len(image) // CD_SECTOR
    header = struct.pack("<BB26x", 1, 0xEF if firmware is Firmware.UEFI else 0)
    checksum = -(sum(struct.unpack("<14H", header)) + 0xAA55) & 0xFFFF
    sectors = (
        *[b""] * 16,
        b"\1CD001\1".ljust(80, b"\0") + struct.pack("<I", size),
        b"\0CD001\1EL TORITO SPECIFICATION".ljust(71, b"\0") + struct.pack("<I", 19),
        b"\xffCD001\1",
        header + struct.pack("<HHB5xHI", checksum, 0xAA55, 0x88, 1, 20),
        image,
    )
    return b"".join(part.ljust(CD_SECTOR, b"\0") for part in sectors).ljust(size * CD_SECTOR, b"\0")


async def with_media(
    world: LibvirtMigrationWorld, boot: BootSpec, raw: Path, *, has_system: bool = True
) -> DomainDefinition:
    """Return a guest with a disk and two empty CD drives; INSTALLER becomes a bootable CD."""
    wanted = definition(disks=(DiskSpec(name="root", size_gib=1),), nics=(NicSpec(network="lan"),))
    (root,), pool = wanted.volumes(), process_of(world).pool_dir
    await world.one.driver.ensure_volume(root.pool, root.name, 1)
    if has_system:
        bootable_disk(raw, boot.firmware, "[HARDDISK]")
        qemu_img("convert", "-n", "-f", "raw", "-O", "qcow2", raw, pool / root.name)
    bootable_disk(raw, boot.firmware, "[DVD]")
    if not (cd := pool.with_name("novacron-images") / file_of_copy(INSTALLER)).exists():
        await world.one.driver.images.make_copy(INSTALLER, 4096)
    cd.write_bytes(el_torito(raw, boot.firmware))
    hardware = HardwareSpec(disk_bus=DiskBus.SATA, nic_model=NicModel.E1000E, windows=True)
    spec = replace(wanted.spec, boot=boot, cdroms=(Cdrom(),) * 2, hardware=hardware)
    return replace(wanted, spec=spec)


async def first_match(world: LibvirtMigrationWorld, pattern: str, number: int = 0) -> str:
    """Wait for a match on the serial console, after ``number`` earlier ones."""
    found: list[str] = []

    async def has_matched() -> bool:
        found[:] = re.findall(pattern, await console(world.one.driver))
        return len(found) > number

    await until(has_matched, pattern)
    return found[number]


@pytest.mark.parametrize(
    "firmware", [Firmware.BIOS, pytest.param(Firmware.UEFI, marks=pytest.mark.long)]
)
async def test_cd_that_is_inserted_later_boots_before_the_disk(
    world: LibvirtMigrationWorld, firmware: Firmware, tmp_path: Path
) -> None:
    booted = r'(?:\[|starting Boot\w+ "UEFI QEMU )(HARDDISK|DVD)'
    boot = BootSpec(firmware=firmware, order=(BootDevice.CDROM, BootDevice.DISK, BootDevice.NET))
    wanted, driver = await with_media(world, boot, tmp_path / "raw"), world.one.driver
    await run_guest(driver, wanted)
    assert await first_match(world, booted) == "HARDDISK"

    await driver.disks.change_cd(NAME, 1, 1, INSTALLER)
    await driver.reset(NAME, 1)
    assert await first_match(world, booted, 1) == "DVD"

    await driver.stop(NAME, 1)
    drives = (Cdrom(image="rescue", pinned=INSTALLER), Cdrom())
    spec = replace(wanted.spec, boot=replace(boot, order=()), cdroms=drives)
    await run_guest(driver, replace(wanted, generation=2, spec=spec))
    assert await first_match(world, booted, 2) == "HARDDISK"


@pytest.mark.long
async def test_uefi_tries_the_network_before_the_disk(
    world: LibvirtMigrationWorld, tmp_path: Path
) -> None:
    boot = BootSpec(firmware=Firmware.UEFI, order=(BootDevice.NET, BootDevice.DISK))
    await run_guest(world.one.driver, await with_media(world, boot, tmp_path / "raw"))
    assert await first_match(world, "Start PXE|HARDDISK") == "Start PXE"


@pytest.mark.long
async def test_windows_hardware_starts_and_checks_the_loader_on_its_cd(
    world: LibvirtMigrationWorld, tmp_path: Path
) -> None:
    facts = await world.one.driver.facts()
    assert (facts.tpm, facts.secure_boot) == (True, True)
    boot = BootSpec(firmware=Firmware.UEFI, secure_boot=True)
    wanted = await with_media(world, boot, tmp_path / "raw", has_system=False)
    drives = (Cdrom(image="setup", pinned=INSTALLER), Cdrom())
    spec = replace(wanted.spec, hardware=replace(wanted.spec.hardware, tpm=True), cdroms=drives)
    await run_guest(world.one.driver, replace(wanted, spec=spec, generation_id=FIRST_ID))
    await first_match(world, "DVD-ROM.*Access Denied")
    for flags in ((), ("--inactive",)):
        seen = read_definition(etree.fromstring(process_of(world).virsh("dumpxml", NAME, *flags)))
        assert (seen.tpm, seen.secure_boot) == (True, True)


async def test_generation_id_changes_only_with_the_record(
    world: LibvirtMigrationWorld, pair: tuple[LibvirtProcess, LibvirtProcess]
) -> None:
    def in_qemu(process: LibvirtProcess) -> str:
        return process.virsh("qemu-monitor-command", "--hmp", NAME, "info vm-generation-id").strip()

    wanted = replace(definition(), generation_id=FIRST_ID)
    await run_guest(world.one.driver, wanted)
    await until_counts(world.one.driver)
    assert in_qemu(pair[0]) == FIRST_ID
    await (await set_out(world, wanted))
    assert in_qemu(pair[1]) == FIRST_ID
    await world.two.driver.reset(NAME, 2)
    assert in_qemu(pair[1]) == FIRST_ID
    for generation, recorded in ((3, FIRST_ID), (4, SECOND_ID)):
        await world.two.driver.stop(NAME, generation - 1)
        again = replace(wanted, generation=generation, generation_id=recorded)
        await run_guest(world.two.driver, again)
        assert in_qemu(pair[1]) == recorded

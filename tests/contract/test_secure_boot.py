"""Boots Debian's signed loader with NovaCron's variables, on the firmware that libvirt chooses."""

from __future__ import annotations

import contextlib

import libvirt
import pytest
from lxml import etree
from msgspec.structs import replace

from shared.derived.vm_properties import volume_name
from shared.firmware.secure_boot_keys import with_secure_boot
from shared.firmware.variable_store import pack_store, secure_boot_is_on, unpack_store
from shared.model import BootSpec, DiskSpec
from shared.parts.spec_parts import Firmware
from tests.contract.hypervisor_worlds import libvirt_driver, libvirt_settings
from tests.contract.libvirt_process import LibvirtProcess
from tests.lab.commands import run
from tests.lab.guests.signed_loader import ENFORCED, NOT_ENFORCED, boot_outcomes, loader_disk
from tests.worlds.contract.hypervisor import NAME, console, definition, libvirtd, run_guest, until

__all__ = ["libvirtd"]

pytestmark = [pytest.mark.libvirt, pytest.mark.long, pytest.mark.both_debians]


async def test_secure_boot_is_switched_in_a_defined_domain(libvirtd: LibvirtProcess) -> None:
    disk = libvirtd.pool_dir / volume_name(NAME, "root")
    variables = b""
    async with libvirt_driver(libvirt_settings(libvirtd)) as driver:
        await driver.ensure_volume("default", disk.name, 1)
        run("qemu-img", "convert", "-n", "-O", "qcow2", str(loader_disk(modified=False)), str(disk))
        for generation, enabled in enumerate((False, True, False), start=1):
            if variables := with_secure_boot(variables, enabled):
                await driver.put_uefi_variables(NAME, unpack_store(variables))
            wanted = definition(generation, disks=(DiskSpec(name="root", size_gib=1),))
            boot = BootSpec(firmware=Firmware.UEFI, secure_boot=enabled)
            await run_guest(driver, replace(wanted, spec=replace(wanted.spec, boot=boot)))

            async def has_booted(boots: int = generation) -> bool:
                outcomes = boot_outcomes(await console(driver))
                return len(outcomes) >= boots and NAME in await driver.uefi_variables({NAME: 0.0})

            await until(has_booted, "GRUB's message")
            assert _firmware(libvirtd) == ("OVMF_CODE_4M.ms.fd" if enabled else "OVMF_CODE_4M.fd")
            variables = pack_store((await driver.uefi_variables({NAME: 0.0}))[NAME].content)
            assert secure_boot_is_on(variables) is enabled
            await driver.stop(NAME, generation)
        assert boot_outcomes(await console(driver)) == [NOT_ENFORCED, ENFORCED, NOT_ENFORCED]


def _firmware(libvirtd: LibvirtProcess) -> str:
    with contextlib.closing(libvirt.open(libvirtd.uri)) as connection:
        domain = etree.fromstring(connection.lookupByName(NAME).XMLDesc())
    return domain.findtext("os/loader", "").rpartition("/")[2]

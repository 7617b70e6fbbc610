"""A guest with the hot-plug ports of a declared VM boots, and reads ten volumes that it gets later.

With its other ports, these are more than the 15 for which a PC has I/O port space.
"""

from __future__ import annotations

import base64
import json
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from agent.hypervisor.disk_plan import WantedDisk
from agent.libvirt.driver import LibvirtDriver
from sdk.objects.vms import HOT_PLUG_PORTS
from shared.errors import GuestSilent
from shared.model import DiskSpec, NicSpec
from shared.parts.spec_parts import Firmware
from shared.text.units import MIB
from tests.contract.agent_guest import AGENT_CMDLINE, ensure_agent_guest
from tests.contract.disks.disk_files import qemu_img
from tests.contract.hypervisor_worlds import libvirt_driver, libvirt_settings
from tests.contract.libvirt_process import LibvirtProcess, libvirt_process
from tests.worlds.contract.guest_disks import ROOT
from tests.worlds.contract.hypervisor import NAME, definition, remove_all, run_guest, until

pytestmark = pytest.mark.libvirt

VOLUMES = [f"data{number}" for number in range(10)]


@pytest.fixture(scope="module")
def libvirtd(debian_root: Path | None) -> Iterator[LibvirtProcess]:
    with libvirt_process(debian_root) as process:
        yield process


@pytest.fixture(scope="module")
def artefacts(libvirtd: LibvirtProcess) -> Path:
    directory = libvirtd.root / "artefacts"
    directory.mkdir()
    return ensure_agent_guest(directory)


@pytest.fixture
async def driver(libvirtd: LibvirtProcess, artefacts: Path) -> AsyncIterator[LibvirtDriver]:
    async with libvirt_driver(replace(libvirt_settings(libvirtd), artefact_dir=artefacts)) as made:
        yield made
        await remove_all(made)


async def output_of(libvirtd: LibvirtProcess, command: str) -> str:
    """Run a shell command in the guest."""

    def ask(name: str, **arguments: object) -> Any:
        request = json.dumps({"execute": name, "arguments": arguments})
        return json.loads(libvirtd.virsh("qemu-agent-command", "--block", NAME, request))["return"]

    started = ask("guest-exec", path="/bin/sh", arg=["-c", command], **{"capture-output": True})
    status: dict[str, Any] = {}

    async def has_exited() -> bool:
        status.update(ask("guest-exec-status", pid=started["pid"]))
        return bool(status["exited"])

    await until(has_exited, f"the end of `{command}`")
    return base64.b64decode(status.get("out-data", "")).decode()


@pytest.mark.parametrize("firmware", [Firmware.BIOS, Firmware.UEFI])
async def test_guest_reads_ten_volumes_that_are_attached_while_it_runs(
    libvirtd: LibvirtProcess, driver: LibvirtDriver, firmware: Firmware, tmp_path: Path
) -> None:
    disks, nics = (DiskSpec(name="root", size_gib=1),), (NicSpec(network="lan"),)
    wanted = definition(
        cmdline=f"{AGENT_CMDLINE} nova.address=192.0.2.7/24", disks=disks, nics=nics
    )
    boot = replace(wanted.spec.boot, firmware=firmware)
    spec = replace(wanted.spec, memory_mib=256, boot=boot, hot_plug_ports=HOT_PLUG_PORTS)
    await driver.ensure_volume("default", ROOT, 1)
    await driver.put_seed(NAME, b"x" * 4096)
    await run_guest(driver, replace(wanted, seeded=True, spec=spec))

    async def has_booted() -> bool:
        try:
            return bool(await driver.guest_agents.addresses(NAME, 1))
        except GuestSilent:
            return False

    await until(has_booted, "an agent in the guest")
    is_uefi = "efi" in (await output_of(libvirtd, "ls /sys/firmware")).split()
    assert is_uefi == (firmware is Firmware.UEFI)

    for name in VOLUMES:
        file, raw = f"volume-{name}.qcow2", tmp_path / name
        raw.write_bytes(f"{name}\n".encode().ljust(MIB, b"\0"))
        await driver.ensure_volume("default", file, 1)
        qemu_img("convert", "-n", "-f", "raw", "-O", "qcow2", raw, libvirtd.pool_dir / file)
        disk = WantedDisk(name=name, pool="default", size_gib=1, files=(file,))
        await driver.disks.attach(NAME, 1, disk)

    async def reads_them() -> bool:
        command = "for disk in /dev/vd*; do head -c 6 $disk; done | grep -o 'data[0-9]'"
        return sorted((await output_of(libvirtd, command)).split()) == VOLUMES

    await until(reads_them, "the guest reads each volume")

"""Shares the fixtures of ``tests/contract/test_hypervisor.py``."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from pathlib import Path

import pytest

from agent.hypervisor.port import DomainDefinition, Hypervisor
from shared.derived.vm_properties import ports_of
from shared.model import BootSpec, DiskSpec, NicSpec, ObservedPower, VmSpec
from shared.parts.spec_parts import GuestSpec, Watchdog
from shared.runtime.ids import domain_uuid
from tests.contract.hypervisor_worlds import (
    LibvirtWorld,
    SimulatedWorld,
    World,
    libvirt_driver,
    libvirt_settings,
)
from tests.contract.libvirt_process import LibvirtProcess, libvirt_process
from tests.lab.guests.guest_image import QUICK_BOOT

NAME = "vm-abcdef00000000000000000001"
# An emulated guest on a busy machine: its agent answered after 10 to 32 s where about five programs
# shared two cores. No test waits that long unless it fails.
WAIT_LIMIT_S = 120
LOG_BYTES = 1024 * 1024


@pytest.fixture(scope="module")
def libvirtd(debian_root: Path | None) -> Iterator[LibvirtProcess]:
    with libvirt_process(debian_root) as process:
        yield process


@pytest.fixture(params=["simulated", pytest.param("libvirt", marks=pytest.mark.libvirt)])
async def world(request: pytest.FixtureRequest) -> AsyncIterator[World]:
    if request.param == "simulated":
        yield SimulatedWorld()
        return
    process: LibvirtProcess = request.getfixturevalue("libvirtd")
    async with libvirt_driver(libvirt_settings(process)) as driver:
        yield LibvirtWorld(process, driver)
        await remove_all(driver)


async def remove_all(driver: Hypervisor) -> None:
    for info in await driver.domains():
        if info.vm_id is not None:
            await driver.stop(info.name, info.generation)
            await driver.undefine(info.name, info.generation)
    for volume in await driver.volumes("default"):
        await driver.delete_volume("default", volume)


def definition(
    generation: int = 1,
    *,
    name: str = NAME,
    cmdline: str = "",
    disks: tuple[DiskSpec, ...] = (),
    nics: tuple[NicSpec, ...] = (),
    kernel: str = "tiny-kernel",
    watchdog: Watchdog | None = None,
) -> DomainDefinition:
    boot = BootSpec(kernel=kernel, initrd="tiny-initrd", cmdline=f"{QUICK_BOOT} {cmdline}".strip())
    guest = GuestSpec(watchdog=watchdog)
    spec = VmSpec(vcpus=1, memory_mib=192, boot=boot, disks=disks, nics=nics, guest=guest)
    return DomainDefinition(
        vm_id=name,
        name=name,
        uuid=domain_uuid(name),
        title="web-1",
        tenant="default",
        generation=generation,
        spec=spec,
        ports=ports_of(name, spec, ()),
    )


async def until(check: Callable[[], Awaitable[bool]], what: str) -> None:
    try:
        async with asyncio.timeout(WAIT_LIMIT_S):
            while True:
                if await check():
                    return
                await asyncio.sleep(0.05)
    except TimeoutError:
        pytest.fail(f"never seen: {what}")


async def until_power(driver: Hypervisor, power: ObservedPower, name: str = NAME) -> None:
    async def check() -> bool:
        info = await driver.domain(name)
        return info is not None and info.power is power

    await until(check, f"{name} {power}")


async def power_of(driver: Hypervisor, name: str = NAME) -> ObservedPower:
    info = await driver.domain(name)
    assert info is not None
    return info.power


async def console(driver: Hypervisor, name: str = NAME) -> str:
    return (await driver.console_log(name, 0, LOG_BYTES)).decode(errors="replace")


async def last_count(driver: Hypervisor, name: str = NAME) -> int:
    counts = re.findall(r"^count (\d+)\r?$", await console(driver, name), re.MULTILINE)
    return int(counts[-1]) if counts else 0


async def until_counts(driver: Hypervisor, beyond: int = 0, name: str = NAME) -> int:
    async def check() -> bool:
        return await last_count(driver, name) > beyond

    await until(check, f"{name} counts beyond {beyond}")
    return await last_count(driver, name)


async def run_guest(driver: Hypervisor, wanted: DomainDefinition) -> None:
    await driver.define(wanted)
    await driver.start(wanted.name, wanted.generation)


async def boots(driver: Hypervisor, times: int) -> bool:
    return len(re.findall(r"^boot ", await console(driver), re.MULTILINE)) == times

"""Shares the fixtures of ``tests/contract/disks/test_guest_disks.py``."""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest

from agent.hypervisor.disk_plan import AttachedDisk, WantedDisk
from agent.libvirt.driver import LibvirtDriver
from agent.simulated.driver import SimulatedDriver, simulated_facts
from agent.simulated.node import SimulatedNodeState
from shared.derived.vm_properties import volume_name
from shared.model import DiskSpec
from shared.parts.attachments import PoolFile
from shared.parts.spec_parts import IoLimits
from shared.runtime.clock import SystemClock
from tests.contract.hypervisor_worlds import (
    STORAGE_WORLDS,
    storage_driver,
)
from tests.worlds.contract.hypervisor import NAME, definition, remove_all, run_guest, until

ROOT = volume_name(NAME, "root")
ROOT_1 = ROOT.replace(".qcow2", "+1.qcow2")
ROOT_2 = ROOT.replace(".qcow2", "+2.qcow2")
DATA = WantedDisk(
    name="data",
    pool="default",
    size_gib=2,
    files=("volume-1.qcow2",),
    limits=IoLimits(iops=500, mib_per_s=20),
)
Driver = LibvirtDriver | SimulatedDriver


@pytest.fixture(params=STORAGE_WORLDS)
async def driver(request: pytest.FixtureRequest) -> AsyncIterator[Driver]:
    """Return a driver of a node on which a guest with one disk runs."""
    if request.param == "simulated":
        simulated = SimulatedDriver(SimulatedNodeState(simulated_facts()), SystemClock())
        await start(simulated)
        yield simulated
        return
    async with storage_driver(request.param, request.getfixturevalue("libvirtd")) as made:
        await start(made)
        yield made
        await remove_all(made)


async def start(driver: Driver) -> None:
    await driver.ensure_volume("default", ROOT, 1)
    await run_guest(driver, definition(disks=(DiskSpec(name="root", size_gib=1),)))


async def attached(driver: Driver) -> dict[str, AttachedDisk]:
    return {disk.target: disk for disk in await driver.disks.attached(NAME, 1)}


async def until_merged(driver: Driver) -> None:
    async def is_merged() -> bool:
        return not (await attached(driver))["vda"].busy

    await until(is_merged, "the files are merged")


async def snapshot(driver: Driver, file: str) -> None:
    files = {"vda": PoolFile(pool="default", name=file)}
    await driver.disks.switch_to_overlays(NAME, 1, files, quiesced=False)

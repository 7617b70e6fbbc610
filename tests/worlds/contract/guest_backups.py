"""Shares the fixtures of ``tests/contract/disks/test_guest_backups.py``."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest
from msgspec import Struct

from agent.hypervisor.backups import BackupSource, OpenDisks
from agent.hypervisor.disk_plan import WantedDisk
from agent.hypervisor.port import DomainDefinition
from agent.libvirt.driver import LibvirtDriver
from agent.simulated.driver import SimulatedDriver
from shared.model import DiskSpec, ObservedPower
from tests.contract.disks.open_disks import DiskAccess, LibvirtAccess, SimulatedAccess
from tests.contract.hypervisor_worlds import (
    STORAGE_WORLDS,
    LibvirtWorld,
    SimulatedWorld,
    World,
    storage_driver,
)
from tests.contract.libvirt_process import LibvirtProcess, libvirt_process
from tests.lab.ceph import POOL, shared_ceph
from tests.worlds.contract.guest_disks import ROOT
from tests.worlds.contract.hypervisor import NAME, definition, remove_all, run_guest, until_power

DISK = WantedDisk(name="root", pool="default", size_gib=1, files=(ROOT,))
SPEC = (DiskSpec(name="root", size_gib=1),)


class Node(Struct, frozen=True):
    world: World
    driver: LibvirtDriver | SimulatedDriver
    disks: DiskAccess

    async def begin(
        self,
        checkpoint: int,
        base: int = 0,
        *,
        generation: int = 1,
        disks: tuple[WantedDisk, ...] = (DISK,),
    ) -> OpenDisks:
        return await self.driver.backups.begin(
            BackupSource(
                name=NAME,
                generation=generation,
                disks=disks,
                checkpoint=_name(checkpoint),
                base=_name(base) if base else "",
            )
        )

    async def end(self, *keep: int) -> None:
        await self.driver.backups.end(NAME, tuple(map(_name, keep)))

    def write(self, block: int, content: int, target: str = "vda") -> None:
        self.disks.write(NAME, target, block, content)


def _name(checkpoint: int) -> str:
    return f"novacron-backup-{checkpoint}"


@pytest.fixture(scope="module")
def libvirtd(debian_root: Path | None) -> Iterator[LibvirtProcess]:
    with libvirt_process(debian_root) as process:
        yield process


@pytest.fixture(params=STORAGE_WORLDS)
async def node(request: pytest.FixtureRequest) -> AsyncIterator[Node]:
    """Return a node on which a guest with one disk runs."""
    if request.param == "simulated":
        simulated = SimulatedWorld()
        assert isinstance(simulated.driver, SimulatedDriver)
        made = Node(simulated, simulated.driver, SimulatedAccess(simulated.state))
        await start(made)
        yield made
        return
    process: LibvirtProcess = request.getfixturevalue("libvirtd")
    async with storage_driver(request.param, process) as driver:
        made = Node(LibvirtWorld(process, driver), driver, LibvirtAccess(process))
        await start(made)
        yield made
        await remove_all(driver)
        for volume in await driver.volumes("shared"):
            await driver.delete_volume("shared", volume)


async def kill_qemu(node: Node) -> None:
    """Return once the guest's disks are free, which takes 30 s in Ceph."""
    node.world.crash_guest(NAME)
    await until_power(node.driver, ObservedPower.CRASHED)
    if node.driver.pools.is_ceph("default"):
        ceph = shared_ceph()
        async with asyncio.timeout(90):
            for image in ceph.images():
                status = ("rbd", "status", f"{POOL}/{image}")
                while "watcher=" in ceph.admin(*status):  # noqa: ASYNC110 - Ceph has no event
                    await asyncio.sleep(1)


def quiet_guest(generation: int = 1) -> DomainDefinition:
    """Return a guest that writes nothing itself, however long a test takes."""
    return definition(generation, cmdline="nova.no_count", disks=SPEC)


async def start(node: Node) -> None:
    await node.driver.ensure_volume("default", ROOT, 1)
    await run_guest(node.driver, quiet_guest())

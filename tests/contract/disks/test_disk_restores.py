"""The contract of disks that are made from what a vault offers: on libvirt, and simulated."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Protocol

import pytest

from agent.hypervisor.restores import Export
from agent.libvirt.driver import LibvirtDriver
from agent.simulated.driver import SimulatedDriver
from shared.errors import HypervisorError
from shared.parts.attachments import PoolFile
from shared.text.units import GIB
from tests.contract.disks.disk_files import rbd_copy, shows_the_same
from tests.contract.disks.exported_disk import Exported
from tests.contract.disks.simulated_offer import SimulatedWorld
from tests.contract.hypervisor_worlds import (
    STORAGE_WORLDS,
    storage_driver,
)
from tests.contract.libvirt_process import LibvirtProcess, libvirt_process

FILE = PoolFile(pool="default", name="vm-1-root.qcow2")
COPY = PoolFile(pool="default", name="vm-1-root+1.qcow2")


class World(Protocol):
    """A node, and a disk of 1 GiB that a vault offers it."""

    driver: LibvirtDriver | SimulatedDriver
    source: Export

    def has_all(self, file: PoolFile) -> bool:
        """Return whether a volume shows what the vault offers."""
        ...

    def cut(self) -> None:
        """End the connection to the vault for good."""
        ...


class LibvirtWorld:
    def __init__(self, process: LibvirtProcess, driver: LibvirtDriver, exported: Exported) -> None:
        self.process = process
        self.driver = driver
        self.exported = exported
        self.source = exported.source

    def has_all(self, file: PoolFile) -> bool:
        path = self.process.pool_dir / file.name
        if file.pool in self.driver.pools.shared:
            path = rbd_copy(file.name, self.process.root)
        return shows_the_same(path, self.exported.raw, other_format="raw")

    def cut(self) -> None:
        self.exported.stop()


@pytest.fixture(scope="module")
def libvirtd(debian_root: Path | None) -> Iterator[LibvirtProcess]:
    with libvirt_process(debian_root) as process:
        yield process


@contextlib.asynccontextmanager
async def libvirt_world(
    libvirtd: LibvirtProcess, world: str = "libvirt"
) -> AsyncIterator[LibvirtWorld]:
    exported = Exported(libvirtd.root)
    exported.start()
    async with storage_driver(world, libvirtd) as driver:
        yield LibvirtWorld(libvirtd, driver, exported)
        for volume in await driver.volumes("default"):
            await driver.delete_volume("default", volume)
    exported.stop()


@pytest.fixture
async def on_libvirt(libvirtd: LibvirtProcess) -> AsyncIterator[LibvirtWorld]:
    async with libvirt_world(libvirtd) as made:
        yield made


@pytest.fixture(params=STORAGE_WORLDS)
async def world(request: pytest.FixtureRequest) -> AsyncIterator[World]:
    if request.param == "simulated":
        simulated = SimulatedWorld()
        await simulated.connect()
        yield simulated
        return
    async with libvirt_world(request.getfixturevalue("libvirtd"), request.param) as made:
        yield made


def ignore(done_bytes: int, total_bytes: int) -> None:
    """Take no note of progress."""


async def test_a_disk_is_fetched_with_the_size_that_it_is_to_have(world: World) -> None:
    progress: list[tuple[int, int]] = []
    await world.driver.restores.copy(world.source, FILE, 2, lambda *at: progress.append(at))
    world.cut()
    assert world.has_all(FILE)
    assert progress[-1][0] == progress[-1][1] > 0
    content = await world.driver.disks.content("default")
    assert (content.sizes_bytes, content.below) == ({FILE.name: 2 * GIB}, {})
    await world.driver.ensure_volume("default", FILE.name, 2)


async def test_an_overlay_is_there_at_once_and_can_be_completed_at_rest(world: World) -> None:
    await world.driver.restores.create_overlay(world.source, FILE, 1)
    await world.driver.ensure_volume("default", FILE.name, 1)
    await world.driver.restores.copy(FILE, COPY, 1, ignore)
    world.cut()
    assert world.has_all(COPY)
    await world.driver.delete_volume("default", COPY.name)
    with pytest.raises(HypervisorError):
        await world.driver.restores.copy(FILE, COPY, 1, ignore)


async def test_disks_are_not_made_from_an_unreachable_vault(world: World) -> None:
    world.cut()
    for making in (
        world.driver.restores.copy(world.source, FILE, 1, ignore),
        world.driver.restores.create_overlay(world.source, FILE, 1),
    ):
        with pytest.raises(HypervisorError):
            await making
    await world.driver.restores.end_leftover(FILE)
    assert await world.driver.restores.free_bytes("default") > 0
    with pytest.raises(HypervisorError):
        await world.driver.restores.free_bytes("nowhere")


@pytest.mark.libvirt
@pytest.mark.both_debians
async def test_a_fetched_disk_is_as_thin_as_the_original(on_libvirt: LibvirtWorld) -> None:
    driver = on_libvirt.driver
    await driver.restores.copy(on_libvirt.source, FILE, 1, ignore)
    assert (await driver.disks.content("default")).allocated_bytes[FILE.name] < 10 << 20
    assert on_libvirt.has_all(FILE)
    assert await driver.domains() == ()


@pytest.mark.libvirt
async def test_a_cancelled_copy_leaves_no_qemu(on_libvirt: LibvirtWorld) -> None:
    making = on_libvirt.driver.restores.copy(on_libvirt.source, FILE, 1, ignore)
    copying = asyncio.ensure_future(making)
    await asyncio.sleep(0.3)
    copying.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await copying
    assert on_libvirt.process.virsh("list", "--name").split() == []

"""The contract of released domains: they go on as libvirt's own, and keep all their files."""

from __future__ import annotations

import contextlib
import shutil
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from agent.hypervisor.disk_plan import WantedDisk
from agent.hypervisor.image_pool import ImageDisk
from agent.hypervisor.port import Caution, DomainDefinition
from agent.libvirt.driver import LibvirtDriver
from agent.simulated.driver import SimulatedDriver
from shared.derived.vm_properties import volume_name
from shared.errors import GenerationMismatch, HypervisorError, HypervisorUnavailable
from shared.model import DiskSpec, ObservedPower
from shared.parts.attachments import DiskFiles, DiskState, PoolFile
from shared.parts.spec_parts import IoLimits
from shared.records.images import ImageFormat
from tests.contract.hypervisor_worlds import (
    LibvirtWorld,
    SimulatedWorld,
    World,
    libvirt_driver,
    libvirt_settings,
)
from tests.contract.libvirt_process import LibvirtProcess, libvirt_process
from tests.image_replicas import IMAGE
from tests.worlds.contract.hypervisor import NAME, definition, power_of, run_guest, until
from tests.worlds.contract.node_networks import plugged_in

RUNNING, STOPPED = ObservedPower.RUNNING, ObservedPower.STOPPED
ROOT = PoolFile(pool="default", name=volume_name(NAME, "root"))
OVER = PoolFile(pool="default", name=ROOT.name.replace(".qcow2", "+1.qcow2"))
SEED = b"seed" * 512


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
        for domain in process.virsh("list", "--all", "--name").split():
            with contextlib.suppress(Exception):
                process.virsh("destroy", domain)
            process.virsh("undefine", domain, "--nvram")

        async def is_tidied() -> bool:
            # The driver may not have noticed yet that libvirtd is back.
            with contextlib.suppress(HypervisorUnavailable):
                await driver.remove_networks(())
                return True
            return False

        await until(is_tidied, "no network is left")
        for volume in await driver.volumes("default"):
            await driver.delete_volume("default", volume)


def wanted(generation: int = 1) -> DomainDefinition:
    made = definition(generation, disks=(DiskSpec(name="root", size_gib=1),))
    return replace(made, seeded=True)


async def running(world: World) -> DomainDefinition:
    await world.driver.ensure_volume("default", ROOT.name, 1)
    await world.driver.put_seed(NAME, SEED)
    await run_guest(world.driver, wanted())
    return wanted()


async def kept(world: World, *files: PoolFile) -> bool:
    """Return whether all files stay although NovaCron wants to delete them."""
    why = await world.driver.delete_unused(files, Caution.KNOWN)
    there = await world.driver.volumes("default")
    return len(why) == len(files) and all(file.name in there for file in files)


async def test_a_running_guest_goes_on_as_libvirts_own_and_keeps_its_disk(world: World) -> None:
    driver, released = world.driver, await running(world)
    await driver.release(released, autostart=True)
    info = await driver.domain(NAME)
    assert info is not None
    assert (info.vm_id, info.power, info.load is not None) == (None, RUNNING, True)
    found = next(each for each in await driver.foreign_domains() if each.name == NAME)
    assert (found.autostart, found.refused) == (True, "")
    assert await kept(world, ROOT)
    with pytest.raises(GenerationMismatch):
        await driver.stop(NAME, 1)
    await driver.release(released, autostart=True)  # its agent may have died before it told
    assert await power_of(driver, NAME) is RUNNING


async def test_released_domain_that_is_stopped_gets_the_disks_of_its_record(world: World) -> None:
    """Changes of a stopped VM's disks are in its definition only from its next start on."""
    driver, released = world.driver, await running(world)
    await driver.stop(NAME, 1)
    assert isinstance(driver, LibvirtDriver | SimulatedDriver)
    files = (ROOT.name, OVER.name)
    await driver.disks.create_overlay(
        WantedDisk(name="root", pool="default", size_gib=1, files=files, limits=IoLimits())
    )
    disks = DiskState(change=1, files=(DiskFiles(disk="root", files=files),))
    released = replace(released, disks=disks, spec=replace(released.spec, vcpus=2))
    await driver.release(released, autostart=False)
    assert await power_of(driver, NAME) is STOPPED
    assert await kept(world, ROOT, OVER), "the file of the snapshot lies below its disk"


async def test_an_image_stays_while_a_released_domain_has_a_disk_over_it(world: World) -> None:
    driver = world.driver
    assert isinstance(driver, LibvirtDriver | SimulatedDriver)
    await driver.images.make_copy(IMAGE, 4096)
    await driver.images.write(IMAGE, 0, [bytes(4096)])
    await driver.images.create_overlay(
        ImageDisk(
            pool="default",
            volume=ROOT.name,
            size_gib=1,
            image=IMAGE,
            format=ImageFormat.RAW,
            attempt=1,
        )
    )
    await driver.put_seed(NAME, SEED)
    await driver.define(wanted())
    await driver.release(wanted(), autostart=False)
    assert await driver.images.needed() == {IMAGE}
    assert await kept(world, ROOT)


async def test_network_of_a_released_domain_stays(world: World) -> None:
    driver = world.driver
    await driver.define(plugged_in())
    await driver.release(plugged_in(), autostart=False)
    await driver.remove_networks(())
    assert world.networks() == {"inner"}


async def test_a_domain_of_another_vm_is_not_released(world: World) -> None:
    await running(world)
    with pytest.raises(HypervisorError):
        await world.driver.release(replace(wanted(), vm_id="vm-other"), autostart=True)
    info = await world.driver.domain(NAME)
    assert info is not None
    assert info.vm_id == NAME


@pytest.mark.libvirt
@pytest.mark.both_debians
@pytest.mark.parametrize("world", ["libvirt"], indirect=True)
async def test_released_domain_starts_without_the_agent_and_its_directories(world: World) -> None:
    assert isinstance(world, LibvirtWorld)
    process, virsh = world.process, world.process.virsh
    await running(world)
    await world.driver.release(wanted(), autostart=True)
    live, persistent = virsh("dumpxml", NAME), virsh("dumpxml", "--inactive", NAME)
    assert "novacron.dev" not in live + persistent
    assert str(process.console_dir) not in persistent
    assert (process.pool_dir / f"{NAME}.seed.iso").read_bytes() == SEED
    virsh("destroy", NAME)
    saved = process.root / "console-of-the-agent"
    shutil.move(process.console_dir, saved)
    try:
        virsh("start", NAME)
        virsh("destroy", NAME)
        # As after a boot of the node: libvirt starts what it is to start by itself.
        process.kill()
        (process.root / "run/libvirt/qemu/autostarted").unlink(missing_ok=True)
        process.start()
        assert "running" in virsh("domstate", NAME)
    finally:
        shutil.move(saved, process.console_dir)


@pytest.mark.libvirt
@pytest.mark.parametrize("world", ["libvirt"], indirect=True)
async def test_a_volume_that_was_detached_while_it_ran_does_not_come_back(world: World) -> None:
    """libvirt's own definition of a running domain still names it."""
    assert isinstance(world, LibvirtWorld)
    await running(world)
    disk = ("/dev/zero", "vdb", "--config")
    world.process.virsh("attach-disk", NAME, *disk)
    await world.driver.release(wanted(), autostart=False)
    assert "vdb" not in world.process.virsh("dumpxml", "--inactive", NAME)


@pytest.mark.libvirt
@pytest.mark.parametrize("world", ["libvirt"], indirect=True)
async def test_network_and_address_of_a_released_domain_are_not_reused(world: World) -> None:
    assert isinstance(world, LibvirtWorld)
    driver, virsh = world.driver, world.process.virsh
    await driver.define(plugged_in())
    await driver.release(plugged_in(), autostart=False)
    assert "yes" in virsh("net-info", "novacron-inner").partition("Autostart:")[2].splitlines()[0]
    other = replace(plugged_in(), vm_id="vm-other", name="vm-other", uuid="")
    (port,) = other.ports
    for changed in (
        replace(port, mac="52:54:00:00:00:02"),
        replace(port, network="new", mac="52:54:00:00:00:02"),
    ):
        with pytest.raises(HypervisorError, match="which was released"):
            await driver.define(replace(other, ports=(changed,)))

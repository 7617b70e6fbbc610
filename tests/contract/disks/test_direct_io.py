"""Tests how a real QEMU opens a guest's files, in pools with and without direct I/O."""

from __future__ import annotations

import subprocess
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from agent.hypervisor.backups import BackupSource
from agent.hypervisor.disk_plan import wanted_disks
from agent.hypervisor.port import DomainDefinition
from agent.libvirt.driver import LibvirtDriver
from agent.libvirt.storage.direct_io import file_system_of, takes_direct_io
from agent.libvirt.xml.domain import DomainLayout, build_domain_xml
from shared.errors import HypervisorError
from shared.model import BootSpec, DiskSpec, NicSpec, ObservedPower
from shared.parts.attachments import PoolFile
from shared.parts.hardware import HardwareSpec
from shared.parts.spec_parts import Cdrom
from tests.contract.disks.disk_files import qemu_img
from tests.contract.hypervisor_worlds import LibvirtWorld, libvirt_driver, libvirt_settings
from tests.contract.libvirt_process import PAIR_ADDRESSES, LibvirtProcess, libvirt_pair
from tests.contract.migration.migration_worlds import LibvirtMigrationWorld, outgoing
from tests.worlds.contract.guest_disks import DATA, ROOT, ROOT_1, ROOT_2, snapshot
from tests.worlds.contract.hypervisor import (
    NAME,
    definition,
    power_of,
    remove_all,
    run_guest,
    until,
)

pytestmark = [pytest.mark.libvirt, pytest.mark.both_debians]

Pair = tuple[LibvirtProcess, LibvirtProcess]
Drivers = tuple[LibvirtDriver, LibvirtDriver]
# On ramfs, which refuses direct I/O, on the first node; on a disk on the second.
OTHER_POOL = "shared"


@pytest.fixture(scope="module")
def pair(debian_root: Path | None) -> Iterator[Pair]:
    with libvirt_pair(debian_root) as (one, two):
        if not takes_direct_io(file_system_of(one.root), None):
            pytest.skip(f"{one.root} is on a file system without direct I/O")
        memory = one.root / OTHER_POOL
        memory.mkdir()
        # libvirtd and the driver are in different mount namespaces.
        for inside in (one.inside, ()):
            subprocess.run([*inside, "mount", "-t", "ramfs", "ramfs", memory], check=True)
        try:
            yield one, two
        finally:
            subprocess.run(["umount", memory], check=True)


@pytest.fixture
async def drivers(pair: Pair) -> AsyncIterator[Drivers]:
    first, second = (libvirt_settings(node, shared_dir=node.root / OTHER_POOL) for node in pair)
    async with libvirt_driver(first) as one, libvirt_driver(second) as two:
        yield one, two
        for driver in (one, two):
            await remove_all(driver)
            for volume in await driver.volumes(OTHER_POOL):
                await driver.delete_volume(OTHER_POOL, volume)


async def start(driver: LibvirtDriver, pool: str) -> DomainDefinition:
    """Start a guest with nothing to boot; it has several cores and NIC queues, and a boot order."""
    disks = (DiskSpec(name="root", size_gib=1, pool=pool),)
    wanted = definition(disks=disks, nics=(NicSpec(network="lan"),))
    hardware = HardwareSpec(boot_all_disks=True)
    spec = replace(wanted.spec, vcpus=2, sockets=1, boot=BootSpec(), hardware=hardware)
    wanted = replace(wanted, spec=replace(spec, cdroms=(Cdrom(),)))
    await driver.ensure_volume(pool, ROOT, 1)
    await run_guest(driver, wanted)
    return wanted


async def move_disk(driver: LibvirtDriver, file: PoolFile) -> None:
    await driver.disks.begin_copy(NAME, 1, "vda", file)

    async def is_complete() -> bool:
        copy = await driver.disks.copy_of(NAME, 1, "vda")
        return copy is not None and copy.has_all

    await until(is_complete, "the disk is copied")
    await driver.pause(NAME, 1)
    await driver.disks.switch_to_copy(NAME, 1, "vda")
    await driver.resume(NAME, 1)


async def test_disks_overlays_volumes_and_copies_bypass_the_page_cache(
    drivers: Drivers, pair: Pair
) -> None:
    driver, node = drivers[0], pair[0]
    await start(driver, "default")
    await snapshot(driver, ROOT_1)
    await driver.ensure_volume("default", DATA.files[0], DATA.size_gib)
    await driver.disks.attach(NAME, 1, DATA)
    await driver.disks.change_cd(NAME, 1, 0, None)
    assert node.direct_files(NAME) == {ROOT, ROOT_1, DATA.files[0]}

    with pytest.raises(HypervisorError, match="stop the VM, then move the disk"):
        await move_disk(driver, PoolFile(pool=OTHER_POOL, name=ROOT_2))
    assert await power_of(driver) is ObservedPower.RUNNING

    await move_disk(driver, PoolFile(pool="default", name=ROOT_2))
    assert node.direct_files(NAME) == {ROOT_2, DATA.files[0]}


async def test_disk_that_leaves_a_pool_without_direct_io_gets_it(
    drivers: Drivers, pair: Pair
) -> None:
    driver, node = drivers[0], pair[0]
    await start(driver, OTHER_POOL)
    assert node.direct_files(NAME) == set()
    await move_disk(driver, PoolFile(pool="default", name=ROOT_1))
    assert node.direct_files(NAME) == {ROOT_1}
    device = "/machine/peripheral/virtio-disk0/virtio-backend"
    write = f'qemu-io -d {device} "write -f -P 7 1M 512"'
    assert node.virsh("qemu-monitor-command", NAME, "--hmp", write).strip() == ""
    await snapshot(driver, ROOT_2)
    assert await power_of(driver) is ObservedPower.RUNNING


@pytest.mark.parametrize("to_ramfs", [False, True])
async def test_migrated_guest_gets_the_cache_mode_of_its_new_pool(
    drivers: Drivers, pair: Pair, to_ramfs: bool
) -> None:
    nodes = [LibvirtWorld(node, driver) for node, driver in zip(pair, drivers, strict=True)]
    source, destination = reversed(nodes) if to_ramfs else nodes
    world = LibvirtMigrationWorld(source, destination)
    wanted = await start(drivers[to_ramfs], OTHER_POOL)
    assert source.process.direct_files(NAME) == ({ROOT} if to_ramfs else set())
    await destination.driver.ensure_volume(OTHER_POOL, ROOT, 1)
    order = await outgoing(world, replace(wanted, generation=2), copied=("root",))
    try:
        await source.driver.migrate(NAME, 1, replace(order, address=PAIR_ADDRESSES[not to_ramfs]))
    finally:
        world.break_relay()
    assert await power_of(destination.driver) is ObservedPower.RUNNING
    assert destination.process.direct_files(NAME) == (set() if to_ramfs else {ROOT})


async def test_backup_does_not_crash_a_guest_with_an_io_thread(
    drivers: Drivers, pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An adopted domain may have one."""

    def with_io_thread(wanted: DomainDefinition, layout: DomainLayout) -> str:
        xml = build_domain_xml(wanted, layout).replace("<os>", "<iothreads>1</iothreads><os>")
        return xml.replace('type="qcow2"', 'type="qcow2" iothread="1"')

    monkeypatch.setattr("agent.libvirt.driver.build_domain_xml", with_io_thread)
    driver = drivers[0]
    wanted = await start(driver, "default")
    disks = wanted_disks(NAME, wanted.spec, wanted.disks)
    source = BackupSource(name=NAME, generation=1, disks=disks, checkpoint="novacron-backup-1")
    if "QEMU 7." in pair[0].virsh("version").partition("Running hypervisor:")[2]:
        with pytest.raises(HypervisorError, match="I/O thread"):
            await driver.backups.begin(source)
    else:
        opened = await driver.backups.begin(source)
        qemu_img("info", f"nbd+unix:///root?socket={opened.sockets['root']}")
    await driver.backups.end(NAME, ())
    assert await power_of(driver) is ObservedPower.RUNNING

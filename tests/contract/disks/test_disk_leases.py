"""Changes of a guest's disks on a libvirt with disk leases: the guest resumes, and keeps them."""

from __future__ import annotations

import fcntl
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from agent.hypervisor.disk_plan import Merge
from agent.libvirt.disks import leases
from agent.libvirt.driver import LibvirtDriver
from shared.derived.vm_properties import volume_name
from shared.errors import DiskLocked
from shared.model import BootSpec, DiskSpec, ObservedPower
from shared.parts.attachments import PoolFile
from shared.text.units import GIB
from tests.contract.disks.disk_files import LEASE_BYTES, is_leased, shows_the_same
from tests.contract.disks.exported_disk import Exported
from tests.contract.hypervisor_worlds import libvirt_driver, libvirt_settings
from tests.contract.libvirt_process import LibvirtProcess, libvirt_process
from tests.worlds.contract.guest_disks import (
    DATA,
    ROOT,
    ROOT_1,
    ROOT_2,
    attached,
    snapshot,
    until_merged,
)
from tests.worlds.contract.hypervisor import NAME, definition, power_of, remove_all, until

pytestmark = [pytest.mark.libvirt, pytest.mark.both_debians]

DISKS = ("root", "logs", "spool")


@pytest.fixture(scope="module")
def libvirtd(debian_root: Path | None) -> Iterator[LibvirtProcess]:
    with libvirt_process(debian_root) as process:
        yield process


@pytest.fixture
async def driver(libvirtd: LibvirtProcess) -> AsyncIterator[LibvirtDriver]:
    """Return the driver of a node with a guest that has three disks, and nothing to boot."""
    async with libvirt_driver(libvirt_settings(libvirtd)) as made:
        for disk in DISKS:
            await made.ensure_volume("default", volume_name(NAME, disk), 1)
        wanted = definition(disks=tuple(DiskSpec(name=disk, size_gib=1) for disk in DISKS))
        await made.define(replace(wanted, spec=replace(wanted.spec, boot=BootSpec())))
        await made.start(NAME, 1)
        yield made
        await remove_all(made)


async def assert_resumes_with_all_leases(driver: LibvirtDriver, libvirtd: LibvirtProcess) -> None:
    assert await power_of(driver) is ObservedPower.PAUSED
    files = [libvirtd.pool_dir / disk.files[-1] for disk in (await attached(driver)).values()]
    await driver.resume(NAME, 1)
    assert await power_of(driver) is ObservedPower.RUNNING
    assert all(map(is_leased, files))
    await driver.pause(NAME, 1)
    assert not any(map(is_leased, files))
    await driver.resume(NAME, 1)


async def test_guest_resumes_in_the_copy_of_a_disk_after_a_restart_of_libvirtd(
    driver: LibvirtDriver, libvirtd: LibvirtProcess
) -> None:
    await driver.disks.begin_copy(NAME, 1, "vdb", PoolFile(pool="default", name=ROOT_1))

    async def is_complete() -> bool:
        copy = await driver.disks.copy_of(NAME, 1, "vdb")
        return copy is not None and copy.has_all

    await until(is_complete, "the disk is copied")
    await driver.pause(NAME, 1)
    await driver.disks.switch_to_copy(NAME, 1, "vdb")
    libvirtd.kill()
    libvirtd.start()
    async with libvirt_driver(libvirt_settings(libvirtd)) as successor:
        assert (await attached(successor))["vdb"].files == (ROOT_1,)
        await assert_resumes_with_all_leases(successor, libvirtd)
    await driver.wait_connected()


async def test_guest_resumes_after_a_snapshot_and_a_new_volume_in_one_pause(
    driver: LibvirtDriver, libvirtd: LibvirtProcess
) -> None:
    await driver.ensure_volume("default", DATA.files[0], DATA.size_gib)
    await driver.pause(NAME, 1)
    await snapshot(driver, ROOT_1)
    await driver.disks.attach(NAME, 1, DATA)
    await assert_resumes_with_all_leases(driver, libvirtd)


async def test_files_of_snapshots_are_merged(
    driver: LibvirtDriver, libvirtd: LibvirtProcess
) -> None:
    logs = volume_name(NAME, "logs")
    overlay = PoolFile(pool="default", name=volume_name(NAME, "overlay"))
    await driver.disks.switch_to_overlays(NAME, 1, {"vdb": overlay}, quiesced=False)
    await snapshot(driver, ROOT_1)
    await snapshot(driver, ROOT_2)
    await driver.disks.merge(NAME, 1, Merge("vda", ROOT_1, ROOT))
    await until_merged(driver)
    assert (await attached(driver))["vda"].files == (ROOT, ROOT_2)
    lower = str(libvirtd.pool_dir / logs)
    await driver.disks.merge_down(NAME, 1, "vdb", lower, begins=True)
    await driver.pause(NAME, 1)

    async def is_merged_down() -> bool:
        await driver.disks.merge_down(NAME, 1, "vdb", lower, begins=False)
        return (await attached(driver))["vdb"].files == (logs,)

    await until(is_merged_down, "the guest writes to the lowest file")
    await assert_resumes_with_all_leases(driver, libvirtd)


async def test_overlay_of_a_vaults_disk_is_created(libvirtd: LibvirtProcess) -> None:
    exported, file = Exported(libvirtd.root), PoolFile(pool="default", name=ROOT)
    exported.start()
    try:
        async with libvirt_driver(libvirt_settings(libvirtd)) as made:
            await made.restores.create_overlay(exported.source, file, 2)
            assert shows_the_same(libvirtd.pool_dir / ROOT, exported.raw, other_format="raw")
            assert (await made.disks.content("default")).sizes_bytes[ROOT] == 2 * GIB
            await made.delete_volume("default", ROOT)
    finally:
        exported.stop()


async def test_lease_of_another_node_keeps_a_guest_paused(
    driver: LibvirtDriver, libvirtd: LibvirtProcess
) -> None:
    await driver.pause(NAME, 1)
    with (libvirtd.pool_dir / ROOT).open("r+b") as file:
        fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB, LEASE_BYTES)
        with pytest.raises(DiskLocked):
            await driver.resume(NAME, 1)
        assert await power_of(driver) is ObservedPower.PAUSED
    await assert_resumes_with_all_leases(driver, libvirtd)


async def test_own_new_lease_does_not_let_a_guest_run_against_that_of_another_node(
    driver: LibvirtDriver, libvirtd: LibvirtProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked, ask_qemu = [], leases.ask_qemu
    monkeypatch.setattr(leases, "ask_qemu", lambda d, what: asked.append(what) or ask_qemu(d, what))
    await driver.ensure_volume("default", DATA.files[0], DATA.size_gib)
    await driver.pause(NAME, 1)
    await driver.disks.attach(NAME, 1, DATA)
    with (libvirtd.pool_dir / ROOT).open("r+b") as file:
        fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB, LEASE_BYTES)
        with pytest.raises(DiskLocked):
            await driver.resume(NAME, 1)
    assert "cont" not in asked
    await assert_resumes_with_all_leases(driver, libvirtd)

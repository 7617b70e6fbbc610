"""The contract of changes to guests' disks, running and stopped: on libvirt, and simulated."""

from __future__ import annotations

import asyncio
import contextlib
import io
from collections.abc import Iterator
from pathlib import Path

import pycdlib
import pytest
from msgspec.structs import replace

from agent.hypervisor.definitions import Definition
from agent.hypervisor.disk_plan import AttachedDisk, CopyMode, Merge, WantedDisk
from agent.hypervisor.port import Caution
from agent.simulated.driver import SimulatedDriver
from agent.storage.unfinished_overlays import unfinished_overlay
from shared.errors import GenerationMismatch, HypervisorError, HypervisorUnavailable
from shared.model import BootSpec, DiskSpec, NicSpec, ObservedPower
from shared.parts.attachments import DiskFiles, DiskState, PoolFile
from shared.parts.spec_parts import Cdrom, IoLimits, Watchdog
from shared.text.units import GIB, KIB, MIB
from tests.contract.disks.disk_files import qemu_img, shows, shows_the_same
from tests.contract.hypervisor_worlds import libvirt_driver, libvirt_settings
from tests.contract.libvirt_process import LibvirtProcess, libvirt_process
from tests.worlds.contract.guest_disks import (
    DATA,
    ROOT,
    ROOT_1,
    ROOT_2,
    Driver,
    attached,
    driver,
    snapshot,
    start,
    until_merged,
)
from tests.worlds.contract.hypervisor import (
    NAME,
    console,
    definition,
    power_of,
    remove_all,
    run_guest,
    until,
)
from tests.worlds.core.world import desired

__all__ = ["driver"]

FIRST_DISK = "/machine/peripheral/virtio-disk0/virtio-backend"
INSTALLER, DRIVERS = "image-0000000000000000000000001", "image-0000000000000000000000002"


@pytest.fixture(scope="module")
def libvirtd(debian_root: Path | None) -> Iterator[LibvirtProcess]:
    with libvirt_process(debian_root) as process:
        yield process


@pytest.mark.both_debians
async def test_a_disk_comes_and_goes_while_the_guest_runs(driver: Driver) -> None:
    with pytest.raises(HypervisorError):
        await driver.disks.attach(NAME, 1, DATA)
    await driver.ensure_volume("default", "volume-1.qcow2", 2)
    await driver.disks.attach(NAME, 1, DATA)
    found = await attached(driver)
    assert list(found) == ["vda", "vdb"]
    assert found["vdb"].files == ("volume-1.qcow2",)
    assert found["vdb"].size_bytes == 2 * GIB
    async with asyncio.timeout(90):
        while "vdb" in await attached(driver):
            await driver.disks.detach(NAME, 1, "vdb")
            await asyncio.sleep(1)
    await driver.disks.detach(NAME, 1, "vdb")
    assert await power_of(driver) is ObservedPower.RUNNING


async def test_cds_are_changed_under_a_guest_and_are_no_disks(driver: Driver) -> None:
    await remove_all(driver)
    for image in (INSTALLER, DRIVERS):
        await driver.images.make_copy(image, 4096)
    wanted = definition(disks=(DiskSpec(name="root", size_gib=1),))
    drives = (Cdrom(image="installer", pinned=INSTALLER), Cdrom())
    wanted = replace(wanted, spec=replace(wanted.spec, cdroms=drives))
    await driver.ensure_volume("default", ROOT, 1)
    await run_guest(driver, wanted)
    assert await driver.disks.cdroms(NAME, 1) == (INSTALLER, None)
    assert list(await attached(driver)) == ["vda"]
    assert INSTALLER in await driver.images.needed()
    await driver.disks.change_cd(NAME, 1, 1, DRIVERS)
    await driver.disks.change_cd(NAME, 1, 0, None)
    assert await driver.disks.cdroms(NAME, 1) == (None, DRIVERS)
    await driver.disks.change_cd(NAME, 1, 1, INSTALLER)
    assert await driver.disks.cdroms(NAME, 1) == (None, INSTALLER)
    assert DRIVERS not in await driver.images.needed()
    await snapshot(driver, ROOT_1)
    await remove_all(driver)
    for image in (INSTALLER, DRIVERS):
        await driver.images.delete_copy(image)


def bootable_cd(word: str) -> bytes:
    """Return a CD that boots to say a word on the serial port, and stands still."""
    # mov dx, 0x3f8; mov al, WORD[n]; out dx, al; …; hlt; jmp back
    code = b"\xba\xf8\x03" + b"".join(b"\xb0" + bytes([c]) + b"\xee" for c in word.encode())
    code = (code + b"\xf4\xeb\xfd").ljust(2048, b"\0")
    made, image = io.BytesIO(), pycdlib.PyCdlib()
    image.new()
    image.add_fp(io.BytesIO(code), len(code), "/BOOT.;1")
    image.add_eltorito("/BOOT.;1", boot_load_size=4)
    image.write_fp(made)
    image.close()
    return made.getvalue()


@pytest.mark.libvirt
async def test_a_guest_with_an_empty_disk_boots_from_its_cd(libvirtd: LibvirtProcess) -> None:
    async with libvirt_driver(libvirt_settings(libvirtd)) as driver:
        content = bootable_cd("installing")
        await driver.images.make_copy(INSTALLER, len(content))
        await driver.images.write(INSTALLER, 0, [content])
        wanted = definition(disks=(DiskSpec(name="root", size_gib=1),))
        drives = (Cdrom(image="installer", pinned=INSTALLER),)
        spec = replace(wanted.spec, boot=BootSpec(), cdroms=drives)
        await driver.ensure_volume("default", ROOT, 1)
        await run_guest(driver, replace(wanted, spec=spec))

        async def has_booted() -> bool:
            return "installing" in await console(driver)

        await until(has_booted, "the CD boots")
        await remove_all(driver)
        await driver.images.delete_copy(INSTALLER)


async def test_as_many_disks_can_be_attached_as_the_spec_says(driver: Driver) -> None:
    await remove_all(driver)
    root = DiskSpec(name="root", size_gib=1)
    nics = (NicSpec(network="lan"), NicSpec(network="lan"))
    wanted = definition(disks=(root,), nics=nics, watchdog=Watchdog.RESET)
    wanted = replace(wanted, seeded=True, spec=replace(wanted.spec, hot_plug_ports=3))
    await driver.ensure_volume("default", ROOT, 1)
    await driver.put_seed(NAME, b"x" * 4096)
    await run_guest(driver, wanted)
    for number in range(4):
        file = f"volume-{number}.qcow2"
        await driver.ensure_volume("default", file, 1)
        disk = WantedDisk(name=f"data{number}", pool="default", size_gib=1, files=(file,))
        if number < 3:
            await driver.disks.attach(NAME, 1, disk)
            continue
        with pytest.raises(HypervisorError, match="PCIe port"):
            await driver.disks.attach(NAME, 1, disk)
    assert len(await attached(driver)) == 4


async def test_a_paused_guest_is_not_asked_for_a_disk(driver: Driver) -> None:
    await driver.pause(NAME, 1)
    with pytest.raises(HypervisorError, match="paused"):
        await driver.disks.detach(NAME, 1, "vda")


async def test_definitions_tell_the_files_of_a_guest_and_of_one_at_rest(driver: Driver) -> None:
    wanted = (WantedDisk(name="root", pool="default", size_gib=1, files=(ROOT,)),)
    await driver.ensure_volume("default", "volume-1.qcow2", 2)
    await driver.disks.attach(NAME, 1, DATA)

    def files(seen: Definition | None) -> list[str]:
        assert seen is not None
        assert (seen.vcpus, seen.memory_mib) == (1, 192)
        return [disk.layers[-1].file.name for disk in seen.disks if disk.layers[-1].file]

    seen = await driver.disks.definitions(NAME, wanted)
    assert files(seen.live) == files(seen.persistent) == [ROOT, "volume-1.qcow2"]
    await driver.stop(NAME, 1)
    seen = await driver.disks.definitions(NAME, wanted)
    assert (seen.live, files(seen.persistent)) == (None, [ROOT, "volume-1.qcow2"])
    await driver.undefine(NAME, 1)
    assert (await driver.disks.definitions(NAME, wanted)).persistent is None


async def test_a_guest_goes_on_in_a_new_file_and_older_ones_are_merged(driver: Driver) -> None:
    await snapshot(driver, ROOT_1)
    assert (await attached(driver))["vda"].files == (ROOT, ROOT_1)
    assert (await driver.disks.content("default")).below == {ROOT_1: ROOT}
    for upper in (ROOT_1, ROOT_2):
        with pytest.raises(HypervisorError):
            await driver.disks.merge(NAME, 1, Merge("vda", upper, ROOT))
    await snapshot(driver, ROOT_2)
    await driver.disks.merge(NAME, 1, Merge("vda", ROOT_1, ROOT))
    await until_merged(driver)
    assert (await attached(driver))["vda"].files == (ROOT, ROOT_2)
    assert (await driver.disks.content("default")).below[ROOT_2] == ROOT
    assert await power_of(driver) is ObservedPower.RUNNING


async def test_a_guest_goes_on_in_a_copy_of_its_disk(driver: Driver) -> None:
    copy = PoolFile(pool="default", name=ROOT_2)
    await snapshot(driver, ROOT_1)
    await driver.disks.end_copy(NAME, 1, "vda")
    with pytest.raises(HypervisorError):
        await driver.disks.switch_to_copy(NAME, 1, "vda")
    await driver.disks.begin_copy(NAME, 1, "vda", copy)
    await driver.disks.end_copy(NAME, 1, "vda")
    assert await driver.disks.copy_of(NAME, 1, "vda") is None
    assert (await attached(driver))["vda"].files == (ROOT, ROOT_1)

    await driver.delete_volume("default", ROOT_2)
    await driver.disks.begin_copy(NAME, 1, "vda", copy)
    assert (await attached(driver))["vda"].busy

    async def is_complete() -> bool:
        found = await driver.disks.copy_of(NAME, 1, "vda")
        assert found is not None
        assert found.file == ROOT_2
        return found.has_all and found.done_bytes == found.total_bytes

    await until(is_complete, "the disk is copied")
    await driver.pause(NAME, 1)
    await driver.disks.switch_to_copy(NAME, 1, "vda")
    assert (await attached(driver))["vda"].files == (ROOT_2,)
    assert await power_of(driver) is ObservedPower.PAUSED
    await driver.resume(NAME, 1)
    assert (await driver.disks.content("default")).below == {ROOT_1: ROOT}


async def test_a_guest_goes_on_in_a_copy_of_its_last_file(driver: Driver) -> None:
    """Over the original's backing file, and then over a copy of that."""
    lower, last = (ROOT.replace(".qcow2", f"+{number}.qcow2") for number in (3, 4))
    await snapshot(driver, ROOT_1)
    original, copy = (PoolFile(pool="default", name=name) for name in (ROOT, lower))
    await driver.restores.copy(original, copy, 1, lambda done, total: None)

    async def is_complete() -> bool:
        found = await driver.disks.copy_of(NAME, 1, "vda")
        return found is not None and found.has_all

    for name, below in ((ROOT_2, None), (last, lower)):
        mode = CopyMode(shallow=True, below=below, mib_per_s=1000)
        await driver.disks.begin_copy(NAME, 1, "vda", PoolFile(pool="default", name=name), mode)
        await until(is_complete, "the file is copied")
        await driver.disks.switch_to_copy(NAME, 1, "vda")
        assert (await attached(driver))["vda"].files == (below or ROOT, name)
    assert await power_of(driver) is ObservedPower.RUNNING


@pytest.mark.libvirt
@pytest.mark.both_debians
@pytest.mark.parametrize(
    "mode", [CopyMode(shallow=True), CopyMode(synchronous=True)], ids=["shallow", "synchronous"]
)
async def test_small_writes_during_a_copy_keep_the_rest_of_their_clusters(
    libvirtd: LibvirtProcess, mode: CopyMode
) -> None:
    """The clusters are in the backing file, which a shallow copy gets only at the pivot."""
    expected = bytearray(MIB)

    def write(offset: int, count: int, byte: int) -> None:
        expected[offset : offset + count] = bytes([byte]) * count
        pattern = f"-P {byte}" if byte else "-z -u"
        command = f'qemu-io -d {FIRST_DISK} "write {pattern} {offset} {count}"'
        assert not libvirtd.virsh("qemu-monitor-command", NAME, "--hmp", command).strip()

    async def is_complete() -> bool:
        found = await driver.disks.copy_of(NAME, 1, "vda")
        return found is not None and found.has_all

    async with libvirt_driver(libvirt_settings(libvirtd)) as driver:
        await start(driver)
        write(0, MIB, 1)
        await snapshot(driver, ROOT_1)
        await driver.disks.begin_copy(NAME, 1, "vda", PoolFile(pool="default", name=ROOT_2), mode)
        await until(is_complete, "the file is copied")
        write(4 * KIB, 512, 2)
        write(68 * KIB, 4 * KIB, 0)
        write(128 * KIB, 64 * KIB, 0)
        write(252 * KIB, 72 * KIB, 3)
        await driver.disks.switch_to_copy(NAME, 1, "vda")
        await driver.pause(NAME, 1)
        try:
            assert shows(libvirtd.pool_dir / ROOT_2, expected)
        finally:
            await remove_all(driver)


async def test_a_stopped_domain_is_defined_with_another_file(driver: Driver) -> None:
    old, new, other = (PoolFile(pool="default", name=name) for name in (ROOT, ROOT_1, ROOT_2))
    await driver.stop(NAME, 1)
    await driver.ensure_volume("default", ROOT_1, 1)
    wanted = (WantedDisk(name="root", pool="default", size_gib=1, files=(ROOT_1,)),)
    await driver.disks.redefine("no-domain", (old,), new)
    for replaced, expected in ((other, old), (old, new)):
        await driver.disks.redefine(NAME, (replaced,), new)
        persistent = (await driver.disks.definitions(NAME, wanted)).persistent
        assert persistent is not None
        assert persistent.disks[0].layers[-1].file == expected


async def test_a_disk_grows_under_its_guest_and_at_rest(driver: Driver) -> None:
    await driver.disks.resize(NAME, 1, "vda", 3)
    assert (await attached(driver))["vda"].size_bytes == 3 * GIB
    await driver.stop(NAME, 1)
    await driver.disks.resize_volume("default", ROOT, 4)
    assert (await driver.disks.content("default")).sizes_bytes[ROOT] == 4 * GIB
    with pytest.raises(HypervisorError):
        await driver.disks.resize_volume("default", "another.qcow2", 4)


async def test_a_disk_at_rest_gets_a_new_file(driver: Driver) -> None:
    await driver.stop(NAME, 1)
    wanted = WantedDisk(name="root", pool="default", size_gib=2, files=(ROOT, ROOT_1))
    await driver.disks.create_overlay(wanted)
    content = await driver.disks.content("default")
    assert (content.below, content.sizes_bytes[ROOT_1]) == ({ROOT_1: ROOT}, 2 * GIB)
    with pytest.raises(HypervisorError):
        await driver.disks.create_overlay(wanted)
    await driver.disks.resize_volume("default", ROOT_1, 600)
    assert await driver.disks.is_blank("default", ROOT_1)
    assert not await driver.disks.is_blank("default", "another.qcow2")


@pytest.mark.libvirt
@pytest.mark.parametrize("size", [None, "0", "1G"], ids=["empty", "no size", "no backing file"])
async def test_overlay_that_was_cut_off_is_recognized(
    libvirtd: LibvirtProcess, size: str | None
) -> None:
    async with libvirt_driver(libvirt_settings(libvirtd)) as driver:
        await driver.ensure_volume("default", ROOT, 1)
        (libvirtd.pool_dir / ROOT_1).touch()
        if size is not None:
            qemu_img("create", "-f", "qcow2", libvirtd.pool_dir / ROOT_1, size)
        spec = definition(disks=(DiskSpec(name="root", size_gib=1),)).spec
        state = DiskState(change=1, files=(DiskFiles(disk="root", files=(ROOT, ROOT_1)),))
        pools = {"default": await driver.disks.content("default")}
        wanted = replace(desired(), vm_id=NAME, spec=spec, disks=state)
        found = await unfinished_overlay(wanted, pools, driver.disks)
        await remove_all(driver)
    assert found == PoolFile(pool="default", name=ROOT_1)


async def test_a_guest_without_an_agent_is_not_quiesced(driver: Driver) -> None:
    files = {"vda": PoolFile(pool="default", name=ROOT_1)}
    with pytest.raises(HypervisorError):
        await driver.disks.switch_to_overlays(NAME, 1, files, quiesced=True)
    assert (await attached(driver))["vda"].files == (ROOT,)


async def test_disks_of_another_generation_are_left_alone(driver: Driver) -> None:
    for call in (
        driver.disks.attached(NAME, 2),
        driver.disks.detach(NAME, 2, "vda"),
        driver.disks.resize(NAME, 2, "vda", 2),
    ):
        with pytest.raises(GenerationMismatch):
            await call


@pytest.mark.libvirt
async def test_sampling_a_guest_while_its_files_are_merged_does_not_end_it(
    libvirtd: LibvirtProcess,
) -> None:
    """QEMU 7.2 dies of it as a pull of blocks ends, which is why files are merged otherwise."""
    disk = AttachedDisk(target="vda", size_bytes=GIB, files=(ROOT, ROOT_2))
    async with libvirt_driver(libvirt_settings(libvirtd)) as driver:
        for _ in range(5):
            await start(driver)
            await snapshot(driver, ROOT_1)
            await snapshot(driver, ROOT_2)
            await driver.disks.merge(NAME, 1, Merge("vda", ROOT_1, ROOT))
            while await driver.disks.attached(NAME, 1) != (disk,):
                # On a busy machine the answer comes too late, and the agent asks again as well.
                with contextlib.suppress(HypervisorUnavailable):
                    await driver.samples()
            assert await power_of(driver) is ObservedPower.RUNNING
            await remove_all(driver)


@pytest.mark.libvirt
async def test_merged_file_holds_all_that_the_guest_had_written(libvirtd: LibvirtProcess) -> None:
    """Both files have something in them, as an earlier guest would have left it."""
    old, new = libvirtd.root / "old", libvirtd.root / "new"
    old.write_bytes(b"what was there before\n" * 500_000)
    new.write_bytes(b"what was written later\n" * 300_000)
    root, first = libvirtd.pool_dir / ROOT, libvirtd.pool_dir / ROOT_1
    expected = libvirtd.root / "expected.qcow2"
    async with libvirt_driver(libvirt_settings(libvirtd)) as driver:
        await driver.ensure_volume("default", ROOT, 1)
        qemu_img("convert", "-n", "-f", "raw", "-O", "qcow2", old, root)
        wanted = WantedDisk(name="root", pool="default", size_gib=1, files=(ROOT, ROOT_1))
        await driver.disks.create_overlay(wanted)
        qemu_img("convert", "-n", "-f", "raw", "-O", "qcow2", new, first)
        qemu_img("convert", "-O", "qcow2", first, expected)
        files = (DiskFiles(disk="root", files=(ROOT, ROOT_1)),)
        disks = (DiskSpec(name="root", size_gib=1),)
        await run_guest(driver, replace(definition(disks=disks), disks=DiskState(files=files)))
        await snapshot(driver, ROOT_2)
        await driver.disks.merge(NAME, 1, Merge("vda", ROOT_1, ROOT))
        await until_merged(driver)
        await driver.stop(NAME, 1)
        await driver.delete_volume("default", ROOT_1)
        assert shows_the_same(libvirtd.pool_dir / ROOT_2, expected)
        await remove_all(driver)


@pytest.mark.libvirt
async def test_a_pool_that_libvirt_has_stopped_and_odd_files_in_it_are_no_trouble(
    libvirtd: LibvirtProcess,
) -> None:
    """Names need not be UTF-8, nor what a guest writes where a backing file's name would be."""
    # The first is a byte of latin-1, as Python names it.
    odd, hostile = libvirtd.pool_dir / "\udcdcbung.iso", libvirtd.pool_dir / "hostile.qcow2"
    async with libvirt_driver(libvirt_settings(libvirtd)) as driver:
        await driver.ensure_volume("default", ROOT, 1)
        odd.write_bytes(b"an image")
        qemu_img("create", "-f", "qcow2", "-u", "-b", "XXXX", "-F", "raw", hostile, "1M")
        hostile.write_bytes(hostile.read_bytes().replace(b"XXXX", b"\xff" * 4))
        libvirtd.virsh("pool-destroy", "default")
        assert ROOT in (await driver.disks.content("default")).sizes_bytes
        assert ROOT in await driver.volumes("default")
        (default, *_) = (await driver.facts()).pools
        assert (default.name, default.free_gib > 0) == ("default", True)
        for file in (odd, hostile):
            file.unlink()
        await remove_all(driver)


async def test_a_volume_that_somebody_needs_stays(driver: Driver) -> None:
    await snapshot(driver, ROOT_1)
    for needed in (ROOT, ROOT_1):
        await driver.delete_unused((PoolFile(pool="default", name=needed),), Caution.ALL_POOLS)
    assert set(await driver.volumes("default")) == {ROOT, ROOT_1}, "a guest has them"
    await driver.stop(NAME, 1)
    await driver.undefine(NAME, 1)
    await driver.delete_unused((PoolFile(pool="default", name=ROOT),), Caution.ALL_POOLS)
    assert set(await driver.volumes("default")) == {ROOT, ROOT_1}, "one lies over the other"
    for left in (ROOT_1, ROOT):
        await driver.delete_unused((PoolFile(pool="default", name=left),), Caution.ALL_POOLS)
    assert await driver.volumes("default") == ()


async def test_io_limits_are_set_changed_and_removed(
    driver: Driver, request: pytest.FixtureRequest
) -> None:
    def applied() -> IoLimits:
        if isinstance(driver, SimulatedDriver):
            return driver._state.domains[NAME].limits["vda"]
        lines = request.getfixturevalue("libvirtd").virsh("blkdeviotune", NAME, "vda")
        found = dict(line.split(":") for line in lines.replace(" ", "").split())
        return IoLimits(
            iops=int(found["total_iops_sec"]), mib_per_s=int(found["total_bytes_sec"]) // MIB
        )

    before = await driver.disks.definitions(NAME, ())
    for iops, mib_per_s in ((10_000_000, 1_000_000), (0, 0), (0, 1), (1, 0)):
        limits = IoLimits(iops=iops, mib_per_s=mib_per_s)
        await driver.disks.set_limits(NAME, 1, "vda", limits)
        assert applied() == limits
    assert await driver.disks.definitions(NAME, ()) == before, "limits are no drift"
    assert await driver.disks.io_errors(NAME, 1) == {}
    with pytest.raises(GenerationMismatch):
        await driver.disks.set_limits(NAME, 2, "vda", IoLimits())

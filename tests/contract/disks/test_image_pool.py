"""The contract of copies of images and the disks made of them: on libvirt, and simulated."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from hashlib import sha256
from pathlib import Path

import pytest

from agent.hypervisor.image_pool import DiskFacts, ImageDisk, ImagePool
from agent.hypervisor.pool_space import PoolSpace
from agent.libvirt.driver import LibvirtDriver
from agent.simulated.driver import SimulatedDriver, simulated_facts
from agent.simulated.node import SimulatedNodeState
from shared.derived.vm_properties import volume_name
from shared.errors import HypervisorError
from shared.model import DiskSpec, ObservedPower
from shared.records.images import ImageFormat
from shared.runtime.clock import SystemClock
from shared.text.units import MIB
from tests.contract.disks.disk_files import qemu_img, shows
from tests.contract.hypervisor_worlds import libvirt_driver, libvirt_settings
from tests.contract.libvirt_process import LibvirtProcess, libvirt_process
from tests.image_replicas import IMAGE
from tests.worlds.contract.hypervisor import NAME, definition, power_of, remove_all, run_guest

ROOT = volume_name(NAME, "root")
VIRTUAL_BYTES = 64 * MIB
DATA = b"an image begins\n" * 70_000


@pytest.fixture(scope="module")
def content(tmp_path_factory: pytest.TempPathFactory) -> bytes:
    """Return a small qcow2 image: some data, and much that is empty."""
    folder = tmp_path_factory.mktemp("image")
    raw, image = folder / "raw", folder / "qcow2"
    with raw.open("wb") as file:
        file.write(DATA)
        file.truncate(VIRTUAL_BYTES)
    qemu_img("convert", "-O", "qcow2", raw, image)
    return image.read_bytes()


@pytest.fixture(scope="module")
def libvirtd(debian_root: Path | None) -> Iterator[LibvirtProcess]:
    with libvirt_process(debian_root) as process:
        yield process


@pytest.fixture(params=["simulated", pytest.param("libvirt", marks=pytest.mark.libvirt)])
async def driver(request: pytest.FixtureRequest) -> AsyncIterator[LibvirtDriver | SimulatedDriver]:
    if request.param == "simulated":
        facts = simulated_facts(pools=("default", "shared"), shared_pools=("shared",))
        yield SimulatedDriver(SimulatedNodeState(facts), SystemClock())
        return
    async with libvirt_driver(libvirt_settings(request.getfixturevalue("libvirtd"))) as made:
        yield made
        await remove_all(made)
        for image in (await made.images.content()).copies:
            await made.images.delete_copy(image)


async def bring(pool: ImagePool, content: bytes) -> None:
    """Write a copy in two parts, the second one first."""
    await pool.make_copy(IMAGE, len(content))
    half = len(content) // 2
    await pool.write(IMAGE, half, [content[half:]])
    await pool.write(IMAGE, 0, [content[:1000], content[1000:half]])


def disk(
    pool: str = "default", *, attempt: int = 1, format: ImageFormat = ImageFormat.QCOW2
) -> ImageDisk:
    return ImageDisk(
        pool=pool, volume=ROOT, size_gib=1, image=IMAGE, format=format, attempt=attempt
    )


async def test_a_copy_is_kept_byte_for_byte(
    driver: LibvirtDriver | SimulatedDriver, content: bytes
) -> None:
    images = driver.images
    before = await images.content()
    assert before.copies == {}
    assert before.free_bytes > len(content)
    await bring(images, content)
    assert (await images.content()).copies == {IMAGE: len(content)}
    assert await images.digest(IMAGE, 0, len(content)) == sha256(content).digest()
    assert await images.digest(IMAGE, 5, 70_000) == sha256(content[5:70_005]).digest()
    with pytest.raises(HypervisorError):
        await images.make_copy(IMAGE, len(content))
    await images.flush()
    await images.delete_copy(IMAGE)
    await images.delete_copy(IMAGE)
    assert (await images.content()).copies == {}
    for call in (images.write(IMAGE, 0, [b"x"]), images.digest(IMAGE, 0, 1)):
        with pytest.raises(HypervisorError, match="is missing"):
            await call


async def test_a_disk_over_a_copy_needs_it(
    driver: LibvirtDriver | SimulatedDriver, content: bytes
) -> None:
    images = driver.images
    await bring(images, content)
    assert await images.disk("default", ROOT) is None
    assert await images.needed() == frozenset()
    await images.create_overlay(disk())
    assert await images.disk("default", ROOT) == DiskFacts(over=IMAGE)
    assert await images.needed() == frozenset({IMAGE})
    await driver.ensure_volume("default", ROOT, 1, make=False)
    with pytest.raises(HypervisorError):
        await images.create_overlay(disk())
    await run_guest(driver, definition(disks=(DiskSpec(name="root", size_gib=1),)))
    assert await power_of(driver) is ObservedPower.RUNNING
    await driver.stop(NAME, 1)
    await driver.undefine(NAME, 1)
    await driver.delete_volume("default", ROOT)
    assert await images.needed() == frozenset()


async def test_a_guest_does_not_start_without_what_its_disk_lies_over(
    driver: LibvirtDriver | SimulatedDriver, content: bytes
) -> None:
    await bring(driver.images, content)
    await driver.images.create_overlay(disk())
    await driver.images.delete_copy(IMAGE)
    with pytest.raises(HypervisorError):
        await run_guest(driver, definition(disks=(DiskSpec(name="root", size_gib=1),)))


@pytest.mark.parametrize("pool", ["default", "shared"])
async def test_disk_copied_whole_from_an_image_does_not_need_the_image(
    driver: LibvirtDriver | SimulatedDriver, content: bytes, pool: str
) -> None:
    images = driver.images
    assert images.shared_pools == frozenset({"shared"})
    await bring(images, content)
    await images.copy_into(disk(pool))
    assert await images.disk(pool, ROOT) == DiskFacts()
    assert await images.needed() == frozenset()
    assert await driver.volumes(pool) == (ROOT,)
    await driver.ensure_volume(pool, ROOT, 1, make=False)
    await images.copy_into(disk(pool, attempt=2))
    assert await driver.volumes(pool) == (ROOT,)
    await driver.delete_volume(pool, ROOT)
    await images.clear(pool, ROOT)


@pytest.mark.libvirt
@pytest.mark.parametrize("driver", ["libvirt"], indirect=True)
async def test_image_is_not_copied_into_the_space_that_a_pool_keeps_free(
    driver: LibvirtDriver, content: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    await bring(driver.images, content)
    monkeypatch.setattr(PoolSpace, "keep_free_bytes", lambda *_: 2**62)
    with pytest.raises(HypervisorError, match="must stay free"):
        await driver.images.copy_into(disk("shared"))
    await driver.images.clear("shared", ROOT)
    assert await driver.volumes("shared") == ()


async def test_volumes_can_be_made_in_a_pool_while_an_image_is_copied_there(
    driver: LibvirtDriver | SimulatedDriver, content: bytes
) -> None:
    images = driver.images
    await bring(images, content)
    copying = asyncio.ensure_future(images.copy_into(disk()))
    for number in range(5):
        await driver.ensure_volume("default", f"vm-{number}-root.qcow2", 1)
        await driver.delete_volume("default", f"vm-{number}-root.qcow2")
    await copying
    assert await driver.volumes("default") == (ROOT,)


# --- libvirt alone --------------------------------------------------------------------------------


@pytest.fixture
async def real(libvirtd: LibvirtProcess) -> AsyncIterator[LibvirtDriver]:
    async with libvirt_driver(libvirt_settings(libvirtd)) as made:
        yield made
        await remove_all(made)
        for image in (await made.images.content()).copies:
            await made.images.delete_copy(image)


@pytest.mark.libvirt
async def test_a_guest_sees_the_image_and_then_zeros(
    libvirtd: LibvirtProcess, real: LibvirtDriver, content: bytes
) -> None:
    await bring(real.images, content)
    await real.images.create_overlay(disk())
    path = libvirtd.pool_dir / ROOT
    assert shows(path, DATA)
    await real.delete_volume("default", ROOT)
    await real.images.copy_into(disk())
    assert shows(path, DATA)


@pytest.mark.libvirt
async def test_a_raw_image_is_never_taken_for_another_format(
    libvirtd: LibvirtProcess, real: LibvirtDriver, tmp_path: Path
) -> None:
    """Otherwise the author of an image could read any file of the node."""
    secret, trap = libvirtd.root / "secret", tmp_path / "trap"
    secret.write_bytes(b"what only root may read".ljust(1024))
    qemu_img("create", "-f", "qcow2", "-F", "raw", "-b", secret, trap)
    await bring(real.images, trap.read_bytes())
    for make in (real.images.create_overlay, real.images.copy_into):
        await make(disk(format=ImageFormat.RAW))
        assert shows(libvirtd.pool_dir / ROOT, trap.read_bytes())
        await real.delete_volume("default", ROOT)


@pytest.mark.libvirt
async def test_a_copy_that_was_cut_off_is_known_and_made_anew(
    libvirtd: LibvirtProcess, real: LibvirtDriver, content: bytes
) -> None:
    await bring(real.images, content)
    for name in (f"{ROOT}.1", ROOT):
        libvirtd.virsh("vol-create-as", "default", name, "1GiB", "--format", "qcow2")
    assert await real.images.disk("default", ROOT) == DiskFacts(unfinished=True)
    await real.images.copy_into(disk(attempt=2))
    assert await real.volumes("default") == (ROOT,)
    assert shows(libvirtd.pool_dir / ROOT, DATA)


@pytest.mark.libvirt
async def test_a_copy_that_a_strangers_disk_lies_over_is_needed(
    libvirtd: LibvirtProcess, real: LibvirtDriver, content: bytes
) -> None:
    await bring(real.images, content)
    theirs, copy = libvirtd.pool_dir / "theirs", libvirtd.image_dir / f"{IMAGE}.img"
    qemu_img("create", "-f", "qcow2", "-F", "qcow2", "-b", copy, theirs)
    assert await real.images.needed() == frozenset({IMAGE})
    theirs.unlink()
    assert await real.images.needed() == frozenset()


@pytest.mark.libvirt
async def test_a_copy_is_needed_by_whatever_name_a_disk_has_for_it(
    libvirtd: LibvirtProcess, real: LibvirtDriver, content: bytes
) -> None:
    await bring(real.images, content)
    theirs, link = libvirtd.pool_dir / "theirs", libvirtd.root / "link"
    link.symlink_to(libvirtd.image_dir)
    try:
        for below in (f"{libvirtd.image_dir}//{IMAGE}.img", link / f"{IMAGE}.img"):
            qemu_img("create", "-f", "qcow2", "-F", "qcow2", "-b", below, theirs)
            assert await real.images.needed() == frozenset({IMAGE})
            theirs.unlink()
    finally:
        link.unlink()

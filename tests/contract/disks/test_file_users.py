"""Tests that a file is never deleted while another domain or file on the node needs it."""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import os
import shutil
import signal
import tempfile
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path
from typing import TypeVar

import pytest

from agent.hypervisor.port import Caution
from agent.libvirt.storage import file_paths, volumes
from agent.libvirt.storage.domain_scan import DOMAIN_LIMIT_S
from shared.parts.attachments import PoolFile
from tests.contract.disks.disk_files import qemu_img
from tests.contract.hypervisor_worlds import LibvirtWorld, libvirt_driver, libvirt_settings
from tests.contract.libvirt_process import LibvirtProcess, libvirt_process
from tests.image_replicas import IMAGE

pytestmark = pytest.mark.libvirt

T = TypeVar("T")

NOBODY = 65534
# Each question about a domain has its own limit; libvirt itself gives up after 30 s.
HUNG_LIMIT_S = 4 * DOMAIN_LIMIT_S
FILE = "shared.qcow2"
OTHER = "other"
DOMAIN = """
<domain type='qemu'{root}>
  <name>{name}</name><memory unit='MiB'>64</memory><vcpu>1</vcpu>
  <os><type arch='x86_64' machine='pc-q35-7.2'>hvm</type></os>
  <devices>{devices}</devices>{after}
</domain>
"""


@pytest.fixture(scope="module")
def libvirtd(debian_root: Path | None) -> Iterator[LibvirtProcess]:
    with libvirt_process(debian_root) as process:
        yield process


@pytest.fixture
async def world(libvirtd: LibvirtProcess) -> AsyncIterator[LibvirtWorld]:
    async with libvirt_driver(libvirt_settings(libvirtd)) as driver:
        await driver.ensure_volume("default", FILE, 1)
        yield LibvirtWorld(libvirtd, driver)
        for path in (libvirtd.pool_dir / FILE, libvirtd.root / "elsewhere"):
            path.unlink(missing_ok=True)


@contextlib.contextmanager
def domain(
    process: LibvirtProcess,
    devices: str = "",
    *,
    name: str = OTHER,
    root: str = "",
    after: str = "",
) -> Iterator[None]:
    """Have a domain that is off, for the length of the block."""
    path = process.root / f"{name}.xml"
    path.write_text(DOMAIN.format(name=name, devices=devices, root=root, after=after))
    process.virsh("define", str(path))
    try:
        yield
    finally:
        process.virsh("undefine", name, "--snapshots-metadata")


def disk(source: str, kind: str = "file", form: str = "qcow2") -> str:
    return (
        f"<disk type='{kind}' device='disk'><driver name='qemu' type='{form}'/>"
        f"<source {source}/><target dev='vda' bus='virtio'/></disk>"
    )


async def delete(world: LibvirtWorld) -> tuple[str, ...]:
    file = PoolFile(pool="default", name=FILE)
    return await world.driver.delete_unused((file,), Caution.KNOWN)


def by_volume(_: Path) -> str:
    return disk(f"pool='default' volume='{FILE}'", "volume")


def by_double_slash(file: Path) -> str:
    return disk(f"file='{file.parent}//{FILE}'")


def by_symlink(file: Path) -> str:
    link = file.parent.parent / "elsewhere"
    link.symlink_to(file)
    return disk(f"file='{link}'")


def by_hard_link(file: Path) -> str:
    link = file.parent.parent / "elsewhere"
    os.link(file, link)
    return disk(f"file='{link}'", form="raw")


@pytest.mark.parametrize("named", [by_volume, by_double_slash, by_symlink, by_hard_link])
async def test_a_file_stays_that_another_domain_names_in_its_own_way(
    world: LibvirtWorld, named: Callable[[Path], str]
) -> None:
    process = world.process
    with domain(process, named(process.pool_dir / FILE)):
        await delete(world)
        assert (process.pool_dir / FILE).exists()
    (process.root / "elsewhere").unlink(missing_ok=True)
    await delete(world)
    assert not (process.pool_dir / FILE).exists()


async def test_a_file_stays_that_qemu_is_told_of_past_libvirt(world: LibvirtWorld) -> None:
    process = world.process
    xmlns = " xmlns:q='http://libvirt.org/schemas/domain/qemu/1.0'"
    drive = f"file={process.pool_dir / FILE},format=qcow2,if=virtio"
    arguments = f"<q:commandline><q:arg value='-drive'/><q:arg value='{drive}'/></q:commandline>"
    with domain(process, root=xmlns, after=arguments):
        await delete(world)
        assert (process.pool_dir / FILE).exists()


async def test_a_file_stays_that_a_disk_in_somebodys_own_pool_lies_over(
    world: LibvirtWorld,
) -> None:
    process = world.process
    directory = process.root / "somebodys"
    directory.mkdir()
    process.virsh("pool-create-as", "somebodys", "dir", "--target", str(directory))
    try:
        clone = directory / "clone.qcow2"
        qemu_img("create", "-f", "qcow2", "-b", process.pool_dir / FILE, "-F", "qcow2", clone)
        with domain(process, disk("pool='somebodys' volume='clone.qcow2'", "volume")):
            await delete(world)
            assert (process.pool_dir / FILE).exists()
        # Also one that no domain has: it is of no use without what it lies over.
        (stale := directory / "stale.img").touch()
        process.virsh("pool-refresh", "somebodys")
        stale.unlink()  # libvirt still lists it
        await delete(world)
        assert (process.pool_dir / FILE).exists()
    finally:
        process.virsh("pool-destroy", "somebodys")


@pytest.mark.parametrize("caution", Caution)
async def test_a_file_that_another_node_deletes_meanwhile_hides_no_other(
    world: LibvirtWorld, monkeypatch: pytest.MonkeyPatch, caution: Caution
) -> None:
    directory, refresh = world.process.pool_dir, volumes.refresh

    def overtaken(pool: object) -> None:
        (directory / "gone.img").touch()
        refresh(pool)
        (directory / "gone.img").unlink()

    monkeypatch.setattr(volumes, "refresh", overtaken)
    with domain(world.process, disk(f"file='{directory / FILE}'")):
        assert await world.driver.delete_unused((PoolFile(pool="default", name=FILE),), caution)
    assert (await world.driver.disks.content("default")).sizes_bytes.keys() == {FILE}


async def test_a_deletion_stops_no_pool_of_somebody_else(world: LibvirtWorld) -> None:
    process = world.process
    directory = process.root / "away"
    directory.mkdir()
    process.virsh("pool-create-as", "away", "dir", "--target", str(directory))
    directory.rmdir()  # libvirt stops a pool that it cannot refresh
    try:
        await delete(world)
        assert not (process.pool_dir / FILE).exists()
        assert "away" in process.virsh("pool-list", "--name").split()
    finally:
        with contextlib.suppress(Exception):
            process.virsh("pool-destroy", "away")


async def test_a_file_stays_that_a_snapshot_of_a_domain_needs(world: LibvirtWorld) -> None:
    process = world.process
    with domain(process, disk(f"file='{process.pool_dir / FILE}'")):
        process.virsh(
            *("snapshot-create-as", OTHER, "before", "--disk-only"),
            *("--diskspec", f"vda,file={process.pool_dir / 'after.qcow2'}"),
        )
        # The domain has another disk from now on, and can still go back.
        process.virsh("detach-disk", OTHER, "vda", "--config")
        (process.pool_dir / "after.qcow2").unlink()
        await delete(world)
        assert (process.pool_dir / FILE).exists()


async def test_a_disk_that_two_domains_have_is_named_before_either_is_adopted(
    world: LibvirtWorld,
) -> None:
    process = world.process
    with domain(process, by_double_slash(process.pool_dir / FILE)):
        (alone,) = await world.driver.foreign_domains()
        assert alone.ties == ()
        with domain(process, by_volume(process.pool_dir / FILE), name="second"):
            ties = {each.name: each.ties for each in await world.driver.foreign_domains()}
            assert ties == {
                OTHER: ("its disk vda is also a disk of 'second'",),
                "second": (f"its disk vda is also a disk of {OTHER!r}",),
            }


@pytest.fixture
def unprivileged(monkeypatch: pytest.MonkeyPatch) -> None:
    """Have the driver look at files as an agent does, which is not root."""

    def as_nobody(look: Callable[[str], T]) -> Callable[[str], T]:
        def run(path: str) -> T:
            # Of this thread only, which ends after the look.
            ctypes.CDLL(None).setfsuid(NOBODY)
            return look(path)

        return run

    for name in ("place_of", "_backing_path"):
        monkeypatch.setattr(file_paths, name, as_nobody(getattr(file_paths, name)))


@pytest.mark.usefixtures("unprivileged")
@pytest.mark.parametrize(
    ("form", "is_link", "caution", "stays"),
    [
        ("qcow2", False, Caution.POSSIBLE, False),
        ("raw", False, Caution.ALL_POOLS, False),
        ("qcow2", True, Caution.POSSIBLE, True),
        ("raw", True, Caution.ALL_POOLS, True),
        # It may lie over the file, which had a life before NovaCron.
        ("qcow2", False, Caution.ALL_POOLS, True),
    ],
)
async def test_a_disk_out_of_sight_keeps_only_the_files_that_it_may_be(
    world: LibvirtWorld, form: str, is_link: bool, caution: Caution, stays: bool
) -> None:
    file = world.process.pool_dir / FILE
    with tempfile.TemporaryDirectory(dir=world.process.root) as home:  # of mode 0700
        theirs = Path(home) / "disk"
        if is_link:
            theirs.symlink_to(file)
        else:
            qemu_img("create", "-f", form, theirs, "2G")
            # Two that are as empty would look alike.
            qemu_img("resize", "-f", form, theirs, "3G")
            os.truncate(theirs, theirs.stat().st_size + 4096)
        with domain(world.process, disk(f"file='{theirs}'", form=form)):
            kept = await world.driver.delete_unused((PoolFile(pool="default", name=FILE),), caution)
            assert (file.exists(), bool(kept)) == (stays, stays)


@pytest.mark.usefixtures("unprivileged")
async def test_images_stay_while_a_disk_out_of_sight_may_lie_over_them(world: LibvirtWorld) -> None:
    """A domain may have been released, and its disk moved out of the pools since."""
    images, copy = world.driver.images, world.process.image_dir / f"{IMAGE}.img"
    await images.make_copy(IMAGE, 4096)
    with tempfile.TemporaryDirectory(dir=world.process.root) as home:  # of mode 0700
        theirs = Path(home) / "disk"
        qemu_img("create", "-f", "qcow2", "-F", "raw", "-b", copy, theirs)
        with domain(world.process, disk(f"file='{theirs}'")):
            assert await images.needed() == {IMAGE}
    assert await images.needed() == frozenset()
    await images.delete_copy(IMAGE)


@pytest.mark.both_debians
@pytest.mark.usefixtures("unprivileged")
async def test_a_hung_qemu_holds_up_neither_adoption_nor_a_deletion(world: LibvirtWorld) -> None:
    process = world.process
    with tempfile.TemporaryDirectory(dir=process.root) as home:
        shutil.chown(home, "libvirt-qemu")
        theirs = Path(home) / "disk"
        theirs.write_bytes(bytes(4096))
        with domain(process, disk(f"file='{theirs}'", form="raw")):
            process.virsh("start", OTHER)
            process.signal_qemu(OTHER, signal.SIGSTOP)
            try:
                async with asyncio.timeout(HUNG_LIMIT_S):
                    assert [each.name for each in await world.driver.foreign_domains()] == [OTHER]
                async with asyncio.timeout(HUNG_LIMIT_S):
                    await world.driver.delete_unused(
                        (PoolFile(pool="default", name=FILE),), Caution.POSSIBLE
                    )
            finally:
                process.signal_qemu(OTHER, signal.SIGCONT)
                process.virsh("destroy", OTHER)

"""The contract of files beside guests that move, libvirt and simulated: what comes before them, and
what stays behind.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import AsyncIterator, Iterator
from itertools import pairwise
from pathlib import Path

import libvirt
import pytest
from msgspec.structs import replace

from agent.hypervisor.disk_plan import WantedDisk
from agent.hypervisor.disks import GuestDisks
from agent.hypervisor.image_pool import ImageDisk
from agent.hypervisor.pool_space import PoolSpace
from agent.hypervisor.port import DomainDefinition, Hypervisor, MigrationEnd
from agent.libvirt.disks import file_fetch
from agent.libvirt.driver import LibvirtDriver
from agent.libvirt.storage import streams
from agent.simulated.driver import SimulatedDriver
from shared.derived.vm_properties import volume_name
from shared.errors import HypervisorError, HypervisorUnavailable
from shared.journals.migration import EndState
from shared.messages.file_orders import FileCopy, same_copies
from shared.model import DiskSpec
from shared.parts.attachments import DiskFiles, DiskState, PoolFile, VmSnapshot
from shared.records.images import ImageFormat
from shared.runtime.clock import SystemClock
from shared.text.units import GIB, MIB
from tests.contract.disks.disk_files import qemu_img, shows_the_same
from tests.contract.libvirt_process import LibvirtProcess, libvirt_pair
from tests.contract.migration.migration_worlds import (
    MigrationWorld,
    SimulatedMigrationWorld,
    libvirt_migration_world,
    outgoing,
)
from tests.image_replicas import IMAGE
from tests.worlds.contract.hypervisor import NAME, definition, remove_all, run_guest, until
from tests.worlds.contract.hypervisor_migration import is_empty, set_out, state_of
from tests.worlds.contract.moved_files import uefi_guest

ROOT = volume_name(NAME, "root")
ROOT_1, ROOT_2 = (ROOT.replace(".qcow2", f"+{change}.qcow2") for change in (1, 2))
DISK = WantedDisk(name="root", pool="default", size_gib=1, files=(ROOT, ROOT_1, ROOT_2))
LOWEST, MIDDLE = same_copies("default", (ROOT, ROOT_1))


@pytest.fixture(scope="module")
def pair(debian_root: Path | None) -> Iterator[tuple[LibvirtProcess, LibvirtProcess]]:
    with libvirt_pair(debian_root) as processes:
        yield processes


@pytest.fixture(params=["simulated", pytest.param("libvirt", marks=pytest.mark.libvirt)])
async def world(request: pytest.FixtureRequest) -> AsyncIterator[MigrationWorld]:
    if request.param == "simulated":
        yield SimulatedMigrationWorld()
        return
    async with libvirt_migration_world(request.getfixturevalue("pair")) as made:
        yield made
        for each in (made.one, made.two):
            await remove_all(each.driver)


def disks_of(driver: Hypervisor) -> GuestDisks:
    assert isinstance(driver, LibvirtDriver | SimulatedDriver)
    return driver.disks


def with_snapshots() -> DomainDefinition:
    """Return a VM whose disk is three files deep: each of the lower two is a snapshot."""
    chains = (DISK.files[:1], DISK.files[:2])
    snapshots = tuple(
        VmSnapshot(
            id=f"snapshot-{number}",
            name=f"{number}",
            created_at=SystemClock().now(),
            files=(DiskFiles(disk="root", files=files),),
        )
        for number, files in enumerate(chains)
    )
    state = DiskState(files=(DiskFiles(disk="root", files=DISK.files),), snapshots=snapshots)
    return replace(definition(disks=(DiskSpec(name="root", size_gib=1),)), disks=state)


async def run_with_snapshots(driver: Hypervisor) -> None:
    """Run a guest that was given both snapshots while it ran."""
    await run_guest(driver, definition(disks=(DiskSpec(name="root", size_gib=1),)))
    for name in (ROOT_1, ROOT_2):
        files = {"vda": PoolFile(pool="default", name=name)}
        await disks_of(driver).switch_to_overlays(NAME, 1, files, quiesced=False)


async def move(world: MigrationWorld, *, paused: bool = False) -> None:
    arriving = replace(with_snapshots(), generation=2)
    order = await outgoing(world, arriving, copied=("root",), paused=paused)
    await world.one.driver.migrate(NAME, 1, order)


async def test_a_guest_finds_every_file_of_its_disk_on_its_new_node(world: MigrationWorld) -> None:
    source, destination = world.one.driver, world.two.driver
    await source.ensure_volume("default", ROOT, 1)
    await run_with_snapshots(source)
    progress: list[tuple[int, int]] = []
    await disks_of(destination).fetch(
        world.open_way_back(), (LOWEST, MIDDLE), lambda done, total: progress.append((done, total))
    )
    assert progress[-1][0] == progress[-1][1] > 0
    await disks_of(destination).create_overlay(DISK)
    await move(world)
    assert await state_of(destination) is EndState.RUNNING
    (disk,) = await disks_of(destination).attached(NAME, 2)
    assert disk.files == DISK.files
    content = await disks_of(destination).content("default")
    assert content.below == {ROOT_1: ROOT, ROOT_2: ROOT_1}


async def test_copies_within_a_node_lie_over_each_other_under_their_new_names(
    world: MigrationWorld,
) -> None:
    source = destination = world.one.driver
    await source.ensure_volume("default", ROOT, 1)
    await disks_of(source).create_overlay(replace(DISK, files=(ROOT, ROOT_1)))
    lower, upper = (PoolFile(pool="default", name=name) for name in ("a.qcow2", "b.qcow2"))
    files = (
        FileCopy(original=LOWEST.original, copy=lower),
        FileCopy(original=MIDDLE.original, copy=upper, below=lower.name, original_below=ROOT),
    )
    await disks_of(destination).fetch(None, files, lambda *_: None)
    await disks_of(destination).flush()
    content = await disks_of(destination).content("default")
    assert content.below[upper.name] == lower.name
    assert content.sizes_bytes[lower.name] == content.sizes_bytes[upper.name] == GIB

    before = await disks_of(source).stamp(upper)
    assert await disks_of(source).stamp(upper) == before
    await disks_of(source).resize_volume("default", upper.name, 2)
    assert await disks_of(source).stamp(upper) != before


async def test_a_file_that_is_not_there_or_not_as_said_is_not_fetched(
    world: MigrationWorld,
) -> None:
    source, disks = world.one.driver, disks_of(world.two.driver)
    with pytest.raises(HypervisorError):
        await disks.fetch(world.open_way_back(), (LOWEST,), lambda *_: None)
    await source.ensure_volume("default", ROOT, 1)
    await disks_of(source).create_overlay(replace(DISK, files=(ROOT, ROOT_1)))
    other = replace(MIDDLE, original_below=ROOT_2)
    with pytest.raises(HypervisorError):
        await disks.fetch(world.open_way_back(), (other,), lambda *_: None)
    with pytest.raises(HypervisorUnavailable):
        await disks.fetch("qemu+unix:///system?socket=/nowhere", (LOWEST,), lambda *_: None)


async def test_files_of_a_cancelled_fetch_can_be_deleted(world: MigrationWorld) -> None:
    source, destination = world.one.driver, world.two.driver
    await source.ensure_volume("default", ROOT, 1)
    # So many that it is in the middle when it is given up.
    names = [ROOT, *(ROOT.replace(".qcow2", f"+{change}.qcow2") for change in range(1, 10))]
    for below, name in pairwise(names):
        await disks_of(source).create_overlay(replace(DISK, files=(below, name)))
    above = same_copies("default", names)[1:]
    fetching = asyncio.create_task(
        disks_of(destination).fetch(world.open_way_back(), (LOWEST, *above), lambda *_: None)
    )

    async def has_begun() -> bool:
        return bool(await destination.volumes("default"))

    await until(has_begun, "a file that comes")
    fetching.cancel()
    # On a busy machine all may have come by then; no other end is a good one.
    with contextlib.suppress(asyncio.CancelledError):
        await fetching
    for name in await destination.volumes("default"):
        await destination.delete_volume("default", name)
    await asyncio.sleep(0.2)
    assert await destination.volumes("default") == ()


async def test_a_uefi_guests_definition_stays_behind_until_it_is_undefined(
    world: MigrationWorld,
) -> None:
    """Only then what the guest has set goes, too."""
    source, wanted = world.one.driver, uefi_guest()
    await run_guest(source, wanted)
    await (await set_out(world, wanted))
    assert await source.migration_end(NAME) == MigrationEnd(generation=1, state=EndState.DOWN)
    assert await state_of(world.two.driver) is EndState.RUNNING
    await source.undefine(NAME, 1, keep_log=True)
    assert await is_empty(source)


@pytest.mark.libvirt
async def test_every_snapshot_holds_there_what_it_held_here(
    pair: tuple[LibvirtProcess, LibvirtProcess],
) -> None:
    """The lowest file lies over an image, and each has data of its own over the one below."""
    here, there = (process.pool_dir for process in pair)
    rng, image = random.Random(1), replace(LOWEST, image=IMAGE)
    content = rng.randbytes(8 * MIB)
    async with libvirt_migration_world(pair) as world:
        one, two = world.one.driver, world.two.driver
        assert isinstance(one, LibvirtDriver)
        assert isinstance(two, LibvirtDriver)
        for driver in (one, two):
            await driver.images.make_copy(IMAGE, len(content))
            await driver.images.write(IMAGE, 0, [content])
        await one.images.create_overlay(
            ImageDisk(
                pool="default",
                volume=ROOT,
                size_gib=1,
                image=IMAGE,
                format=ImageFormat.RAW,
                attempt=1,
            )
        )
        for depth, name in enumerate(DISK.files, start=1):
            if depth > 1:
                await one.disks.create_overlay(replace(DISK, files=DISK.files[:depth]))
            data = pair[0].root / "data"
            data.write_bytes(rng.randbytes((5 - depth) * MIB))
            qemu_img("convert", "-n", "-f", "raw", "-O", "qcow2", data, here / name)
        await run_guest(one, with_snapshots())
        await one.pause(NAME, 1)

        await two.disks.fetch(world.open_way_back(), (image, MIDDLE), lambda *_: None)
        await two.disks.create_overlay(DISK)
        await move(world, paused=True)
        assert await state_of(two) is EndState.HELD
        for name in DISK.files:
            assert shows_the_same(here / name, there / name), name
        for driver in (one, two):
            await remove_all(driver)
            await driver.images.delete_copy(IMAGE)


@pytest.mark.libvirt
@pytest.mark.parametrize("size_bytes", [8 * MIB, 9 * MIB + 1, 12 * MIB])
def test_file_is_read_in_ranges_with_its_holes(
    pair: tuple[LibvirtProcess, LibvirtProcess], monkeypatch: pytest.MonkeyPatch, size_bytes: int
) -> None:
    monkeypatch.setattr(streams, "_RANGE_BYTES", MIB)
    path, rng = pair[0].pool_dir / "sparse", random.Random(1)
    with contextlib.closing(libvirt.open(pair[0].uri)) as connection:
        with path.open("wb") as file:
            for offset in (0, 5 * MIB + MIB // 2, 7 * MIB):
                file.seek(offset)
                file.write(rng.randbytes(MIB))
            file.truncate(size_bytes)
        content = path.read_bytes()
        pool = connection.storagePoolLookupByName("default")
        pool.refresh()
        volume = streams.OpenVolume(connection, pool.storageVolLookupByName(path.name))
        try:
            for offset in (0, 100, size_bytes):
                with volume.reader(offset) as reader:
                    pieces = list(reader)
                assert b"".join(map(bytes, pieces)) == content[offset:]
                assert sum(len(each) for each in pieces if isinstance(each, bytes)) <= 3 * MIB
        finally:
            volume.volume.delete()


@pytest.mark.libvirt
async def test_large_file_is_copied_within_a_node_and_gives_way_to_a_start(
    pair: tuple[LibvirtProcess, LibvirtProcess],
) -> None:
    here, data = pair[0].pool_dir, pair[0].root / "data"
    data.write_bytes(random.Random(1).randbytes(40 * MIB))
    file = replace(MIDDLE, copy=PoolFile(pool="default", name="copy.qcow2"))
    async with libvirt_migration_world(pair) as world:
        driver = world.one.driver
        disks = disks_of(driver)
        await driver.ensure_volume("default", ROOT, 1)
        await disks.create_overlay(replace(DISK, files=(ROOT, ROOT_1)))
        qemu_img("convert", "-n", "-f", "raw", "-O", "qcow2", data, here / ROOT_1)
        await disks.fetch(None, (file,), lambda *_: None)
        assert (here / file.copy.name).read_bytes().rstrip(b"\0") == (
            (here / ROOT_1).read_bytes().rstrip(b"\0")
        )
        await driver.delete_volume("default", file.copy.name)

        done_bytes = [0]
        slowly = disks.fetch(None, (file,), lambda done, _: done_bytes.append(done), 1)
        fetching = asyncio.create_task(slowly)

        async def has_begun() -> bool:
            return done_bytes[-1] > 0

        await until(has_begun, "the first bytes")
        state = DiskState(files=(DiskFiles(disk="root", files=(ROOT, ROOT_1)),))
        await driver.define(replace(with_snapshots(), disks=state))
        await driver.start(NAME, 1)
        with pytest.raises(HypervisorError, match="cancelled"):
            await fetching
        await remove_all(driver)


@pytest.mark.libvirt
async def test_fetch_ends_when_its_pool_fills_meanwhile(
    pair: tuple[LibvirtProcess, LibvirtProcess], monkeypatch: pytest.MonkeyPatch
) -> None:
    data, copy = pair[0].root / "data", pair[1].pool_dir / ROOT
    data.write_bytes(random.Random(1).randbytes(24 * MIB))
    monkeypatch.setattr(file_fetch, "SPACE_CHECK_PERIOD_S", 0.1)
    async with libvirt_migration_world(pair) as world:
        one, two = world.one.driver, world.two.driver
        await one.ensure_volume("default", ROOT, 1)
        qemu_img("convert", "-n", "-f", "raw", "-O", "qcow2", data, pair[0].pool_dir / ROOT)
        slowly = disks_of(two).fetch(world.open_way_back(), (LOWEST,), lambda *_: None, 1)
        fetching = asyncio.create_task(slowly)

        async def has_begun() -> bool:
            return copy.exists() and copy.stat().st_blocks * 512 > MIB // 4

        await until(has_begun, "the first bytes")
        monkeypatch.setattr(PoolSpace, "reserve_bytes", lambda *_: 2**62)
        with pytest.raises(HypervisorError, match="must stay free for guests"):
            await fetching
        assert copy.stat().st_blocks * 512 < 24 * MIB
        for driver in (one, two):
            await remove_all(driver)

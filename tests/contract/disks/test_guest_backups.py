"""The contract of disks that are open for backups: on libvirt, and simulated."""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections.abc import Callable, Coroutine, Iterator
from typing import Any

import libvirt
import pytest
from msgspec.structs import replace

from agent.hypervisor.backups import BackupSource
from agent.hypervisor.disk_plan import CopyMode, Merge, WantedDisk
from agent.hypervisor.port import MigrationEnd
from agent.libvirt.disks import backups
from agent.libvirt.domains.hung import QemuBusy
from agent.libvirt.driver import LibvirtDriver
from agent.simulated.driver import SimulatedDriver
from shared.errors import GenerationMismatch, HypervisorError, HypervisorUnavailable
from shared.journals.migration import EndState
from shared.model import ObservedPower
from shared.parts.attachments import PoolFile
from shared.text.units import GIB
from tests.contract.disks.disk_files import qemu_img
from tests.contract.disks.open_disks import BLOCK_BYTES, LibvirtAccess
from tests.contract.hypervisor_worlds import (
    LibvirtWorld,
    libvirt_driver,
    libvirt_settings,
)
from tests.contract.libvirt_process import LibvirtProcess
from tests.worlds.contract.guest_backups import (
    DISK,
    Node,
    kill_qemu,
    libvirtd,
    node,
    quiet_guest,
)
from tests.worlds.contract.guest_disks import DATA, ROOT, ROOT_1, ROOT_2, until_merged
from tests.worlds.contract.hypervisor import (
    NAME,
    power_of,
    remove_all,
    run_guest,
    until,
)

__all__ = ["libvirtd", "node"]

AT_ONCE = 40
# As many as killed a guest of QEMU 7.2 many times over, when its disks were asked about meanwhile.
MANY = 200
PAUSE_S = 0.01


@pytest.mark.both_debians
async def test_a_backup_shows_one_moment_while_the_guest_goes_on(node: Node) -> None:
    node.write(1, 7)
    opened = await node.begin(1)
    node.write(1, 8)
    node.write(2, 9)

    assert node.disks.read(opened, "root") == {1: 7}
    assert node.disks.marked(opened, "root") is None
    assert (opened.full, opened.quiesced) == ({}, False)
    await node.driver.backups.check(NAME)
    assert await node.driver.migration_end(NAME) == MigrationEnd(
        generation=1, state=EndState.RUNNING
    ), "this job is no migration"
    assert await node.driver.transfer(NAME) is None

    await node.end(1)
    with pytest.raises(HypervisorError):
        await node.driver.backups.check(NAME)
    assert await node.driver.volumes("default") == (ROOT,), "no scratch file is left"
    assert await power_of(node.driver) is ObservedPower.RUNNING


@pytest.mark.both_debians
async def test_changes_are_marked_across_snapshots_merges_and_stops(node: Node) -> None:
    driver = node.driver
    node.write(1, 1)
    await node.begin(1)
    await node.end(1)

    node.write(2, 2)
    for content, file in ((3, ROOT_1), (4, ROOT_2)):
        files = {"vda": PoolFile(pool="default", name=file)}
        await driver.disks.switch_to_overlays(NAME, 1, files, quiesced=False)
        node.write(content, content)
    await driver.disks.merge(NAME, 1, Merge("vda", ROOT_1, ROOT))
    await until_merged(driver)
    opened = await node.begin(2, 1)
    assert node.disks.marked(opened, "root") == {2, 3, 4}
    assert node.disks.read(opened, "root") == {1: 1, 2: 2, 3: 3, 4: 4}
    await node.end(2)

    node.write(5, 5)
    await driver.stop(NAME, 1)
    disk = WantedDisk(name="root", pool="default", size_gib=1, files=(ROOT, ROOT_2))
    opened = await node.begin(3, 2, generation=0, disks=(disk,))
    assert node.disks.marked(opened, "root") == {5}
    assert opened.full == {}
    assert [each.name for each in await driver.domains()] == [NAME], "nobody sees how it is done"
    assert await driver.foreign_domains() != ()
    await node.end(3)

    await driver.start(NAME, 1)
    opened = await node.begin(4, 3)
    assert node.disks.marked(opened, "root") == set()
    await node.end(4)


@pytest.mark.both_debians
@pytest.mark.parametrize("generation", [1, 0], ids=["running", "stopped"])
async def test_export_reads_selected_disks_and_leaves_the_checkpoints(
    node: Node, generation: int
) -> None:
    driver = node.driver
    await driver.ensure_volume("default", DATA.files[0], 2)
    await driver.disks.attach(NAME, 1, DATA)
    await node.begin(1, disks=(DISK, DATA))
    await node.end(1)
    node.write(1, 1)
    # The second block is beyond the first window of the reader's allocation map.
    blocks = {2: 2, GIB // BLOCK_BYTES + 3: 3}
    for block, content in blocks.items():
        node.write(block, content, "vdb")
    if not generation:
        await driver.stop(NAME, 1)

    source = BackupSource(name=NAME, generation=generation, disks=(DATA,), checkpoint="")
    opened = await driver.backups.begin(source)
    if generation:
        node.write(2, 9, "vdb")
    assert list(opened.sockets) == ["data"]
    async with driver.backups.read(opened.sockets["data"], "data") as disk:
        assert disk.size == 2 * GIB
        found = {offset: data async for offset, data in disk.extents() if data}
    await driver.backups.end(NAME, None)

    assert found == {
        block * BLOCK_BYTES: node.disks.cluster_of(content) for block, content in blocks.items()
    }
    assert len(await driver.volumes("default")) == 2, "no scratch file is left"
    with pytest.raises(HypervisorError, match="cannot read disk 'data'"):
        async with driver.backups.read(opened.sockets["data"], "data"):
            pass
    opened = await node.begin(2, 1, generation=generation, disks=(DISK, DATA))
    assert node.disks.marked(opened, "root") == {1}
    assert node.disks.marked(opened, "data") == blocks.keys()
    await node.end()


async def test_a_disk_whose_changes_are_unknown_is_read_as_a_whole(node: Node) -> None:
    """A new one, and all of a guest whose QEMU was killed."""
    driver = node.driver
    await node.begin(1)
    await node.end(1)
    await driver.ensure_volume("default", DATA.files[0], 2)
    await driver.disks.attach(NAME, 1, DATA)
    node.write(1, 1)
    node.write(2, 2, "vdb")

    opened = await node.begin(2, 1, disks=(DISK, DATA))
    assert node.disks.marked(opened, "root") == {1}
    assert node.disks.marked(opened, "data") is None
    assert node.disks.read(opened, "data") == {2: 2}
    assert list(opened.full) == ["data"]
    await node.end(2)

    await kill_qemu(node)
    await run_guest(driver, quiet_guest(2))
    opened = await node.begin(3, 2, generation=2)
    assert node.disks.marked(opened, "root") is None
    assert list(opened.full) == ["root"]
    await node.end(3)
    opened = await node.begin(4, 3, generation=2)
    assert node.disks.marked(opened, "root") == set(), "the next one goes on from there"
    await node.end(4)


async def test_disk_that_has_grown_in_an_overlay_is_backed_up(node: Node) -> None:
    await node.begin(1)
    await node.end(1)
    node.write(1, 1)
    files = {"vda": PoolFile(pool="default", name=ROOT_1)}
    await node.driver.disks.switch_to_overlays(NAME, 1, files, quiesced=False)
    await node.driver.disks.resize(NAME, 1, "vda", 2)

    opened = await node.begin(2, 1)
    assert node.disks.marked(opened, "root") == (None if opened.full else {1})
    await node.end(2)
    node.write(2, 2)
    assert node.disks.marked(await node.begin(3, 2), "root") == {2}
    await node.end(3)


async def test_a_disk_grows_after_its_qemu_was_killed(node: Node) -> None:
    """A power failure does the same: what marks changes since a backup is broken then."""
    driver = node.driver
    for generation, size_gib in ((1, 2), (2, 3)):
        await node.begin(generation, generation=generation)
        await node.end(generation)
        await kill_qemu(node)
        if generation == 1:
            await driver.disks.resize_volume("default", ROOT, size_gib)
        await run_guest(driver, quiet_guest(generation + 1))
    await driver.disks.resize(NAME, 3, "vda", size_gib)

    files = {"vda": PoolFile(pool="default", name=ROOT_1)}
    await driver.disks.switch_to_overlays(NAME, 3, files, quiesced=False)
    await driver.disks.resize(NAME, 3, "vda", 4)
    files = {"vda": PoolFile(pool="default", name=ROOT_2)}
    await driver.disks.switch_to_overlays(NAME, 3, files, quiesced=False)
    if driver.pools.is_ceph("default"):
        with pytest.raises(HypervisorError, match="outgrown an older RBD image"):
            await driver.disks.merge(NAME, 3, Merge("vda", ROOT_1, ROOT))
        return
    await driver.disks.merge(NAME, 3, Merge("vda", ROOT_1, ROOT))

    async def is_merged() -> bool:
        return (await driver.disks.attached(NAME, 3))[0].files == (ROOT, ROOT_2)

    await until(is_merged, "the larger file is merged into the smaller one")


async def test_a_vm_starts_although_its_disks_are_being_backed_up(node: Node) -> None:
    await node.driver.stop(NAME, 1)
    await node.begin(1, generation=0)
    await node.driver.start(NAME, 1)
    assert await power_of(node.driver) is ObservedPower.RUNNING
    with pytest.raises(HypervisorError):
        await node.driver.backups.check(NAME)
    with pytest.raises(HypervisorError):
        await node.begin(2, generation=0)
    await node.end()
    assert await node.driver.volumes("default") == (ROOT,)
    with pytest.raises(GenerationMismatch):
        await node.begin(2, generation=7)


async def test_the_next_agent_ends_the_backups_of_one_that_died(node: Node) -> None:
    await node.begin(1)
    async with node.world.new_driver() as successor:
        assert isinstance(successor, LibvirtDriver | SimulatedDriver)
        await successor.backups.end_leftovers()
        with pytest.raises(HypervisorError):
            await successor.backups.check(NAME)
        assert await successor.volumes("default") == (ROOT,)
        again = Node(node.world, successor, node.disks)
        await again.begin(2)
        await again.end(2)

        await successor.stop(NAME, 1)
        await again.begin(3, 2, generation=0)
        await node.driver.backups.end_leftovers()
        with pytest.raises(HypervisorError):
            await again.driver.backups.check(NAME)
        opened = await node.begin(4, 3, generation=0)
        assert node.disks.marked(opened, "root") == set(), "the checkpoints are still there"
        await node.end()


async def test_changes_stay_marked_in_copies_of_a_disk(node: Node) -> None:
    """libvirt takes a checkpoint for whole even if a lower file has lost it."""
    driver = node.driver
    names = [ROOT, *(ROOT.replace(".qcow2", f"+{number}.qcow2") for number in range(1, 5))]
    root, overlay, lower, upper, whole = (PoolFile(pool="default", name=name) for name in names)
    await node.begin(1)
    await node.end(1)
    node.write(2, 2)
    await driver.disks.switch_to_overlays(NAME, 1, {"vda": overlay}, quiesced=False)
    node.write(3, 3)

    await driver.restores.copy(root, lower, 1, lambda done, total: None)
    await driver.disks.begin_copy(NAME, 1, "vda", upper, CopyMode(shallow=True, below=lower.name))
    node.write(4, 4)

    async def is_complete() -> bool:
        found = await driver.disks.copy_of(NAME, 1, "vda")
        return found is not None and found.has_all

    await until(is_complete, "the file is copied")
    await driver.disks.switch_to_copy(NAME, 1, "vda")
    node.write(5, 5)
    opened = await node.begin(2, 1, disks=(replace(DISK, files=(lower.name, upper.name)),))
    assert node.disks.marked(opened, "root") == {2, 3, 4, 5}
    await node.end(1)

    await driver.stop(NAME, 1)
    await driver.restores.copy(upper, whole, 1, lambda done, total: None)
    await driver.disks.redefine(NAME, (upper,), whole)
    opened = await node.begin(3, 1, generation=0, disks=(replace(DISK, files=(whole.name,)),))
    assert node.disks.marked(opened, "root") == {2, 3, 4, 5}
    assert node.disks.read(opened, "root") == {2: 2, 3: 3, 4: 4, 5: 5}
    await node.end()


@pytest.mark.libvirt
@pytest.mark.parametrize("node", ["libvirt"], indirect=True)
@pytest.mark.parametrize("count", [AT_ONCE, pytest.param(MANY, marks=pytest.mark.long)])
async def test_a_guest_lives_through_backups_while_it_is_measured(node: Node, count: int) -> None:
    """QEMU 7.2 dies if it is asked for figures of a disk while it makes a scratch file, and nobody
    keeps other tools from asking.
    """
    assert isinstance(node.world, LibvirtWorld)
    measured, read_bytes = 0, 0.0

    async def has_read() -> bool:
        nonlocal read_bytes
        read_bytes = max(
            (each.disk_read_bytes_total for each in await node.driver.samples()), default=0.0
        )
        return read_bytes > 0

    async def measure() -> None:
        nonlocal measured
        while True:
            with contextlib.suppress(HypervisorUnavailable):  # too late, on a busy machine
                # A guest that is busy in that moment is left out.
                for sample in await node.driver.samples():
                    assert sample.disk_read_bytes_total >= read_bytes, "a counter never falls"
                measured += 1
            await asyncio.sleep(PAUSE_S)

    async def look() -> None:
        while True:
            with contextlib.suppress(QemuBusy):  # one slow command, on a busy machine
                await node.driver.disks.attached(NAME, 1)
            await asyncio.sleep(PAUSE_S)

    await until(has_read, "the guest has found its disk")
    with other_tools(node.world.process.uri) as asked:
        await back_up(node, count, (measure(), look()))
    assert measured > count
    assert asked() > count
    assert await power_of(node.driver) is ObservedPower.RUNNING


async def back_up(node: Node, count: int, meanwhile: tuple[Coroutine[Any, Any, None], ...]) -> None:
    async with asyncio.TaskGroup() as tasks:
        asking = [tasks.create_task(each) for each in meanwhile]
        for number in range(1, count + 1):
            await node.begin(number, number - 1)
            await node.end(number)
        for task in asking:
            task.cancel()


@contextlib.contextmanager
def other_tools(uri: str) -> Iterator[Callable[[], int]]:
    """Ask for figures of disks without a pause, as exporters and virt-manager do; yield a function
    that returns how many answers came.
    """
    ended, answers = threading.Event(), [0, 0]

    def ask(number: int) -> None:
        connection = libvirt.open(uri)
        domain = connection.lookupByName(NAME)
        while not ended.is_set():
            with contextlib.suppress(libvirt.libvirtError):  # a busy moment
                if number:
                    domain.blockInfo("vda")
                else:
                    connection.getAllDomainStats(libvirt.VIR_DOMAIN_STATS_BLOCK, 0)
                answers[number] += 1
        connection.close()

    threads = [threading.Thread(target=ask, args=(number,)) for number in range(len(answers))]
    for thread in threads:
        thread.start()
    try:
        yield lambda: min(answers)
    finally:
        ended.set()
        for thread in threads:
            thread.join()


@pytest.mark.libvirt
async def test_a_disk_of_any_size_is_backed_up(libvirtd: LibvirtProcess) -> None:
    """Disks that other tools have made end at any sector."""
    async with libvirt_driver(libvirt_settings(libvirtd)) as driver:
        node = Node(LibvirtWorld(libvirtd, driver), driver, LibvirtAccess(libvirtd))
        qemu_img("create", "-f", "qcow2", libvirtd.pool_dir / ROOT, str(GIB + 512))
        opened = await node.begin(1, generation=0)
        assert node.disks.read(opened, "root") == {}
        await node.end()
        assert await driver.volumes("default") == (ROOT,)
        await remove_all(driver)


@pytest.mark.libvirt
async def test_a_disk_in_an_old_format_and_a_full_pool(
    libvirtd: LibvirtProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with libvirt_driver(libvirt_settings(libvirtd)) as driver:
        node = Node(LibvirtWorld(libvirtd, driver), driver, LibvirtAccess(libvirtd))
        qemu_img("create", "-f", "qcow2", "-o", "compat=0.10", libvirtd.pool_dir / ROOT, "1G")
        opened = await node.begin(2, 1, generation=0)
        assert "compat=1.1" in opened.full["root"]
        assert node.disks.read(opened, "root") == {}
        monkeypatch.setattr(backups, "RESERVE_BYTES", 1 << 60)
        with pytest.raises(HypervisorError, match="must stay free"):
            await driver.backups.check(NAME)
        await node.end()
        with pytest.raises(HypervisorError, match=r"must stay free.*vm move-disk"):
            await node.begin(2, generation=0)
        await remove_all(driver)

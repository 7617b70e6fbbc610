"""The contract of merges of a stopped VM's files: on libvirt, and simulated."""

from __future__ import annotations

import asyncio
import signal
import threading
from typing import Any

import pytest
from msgspec.structs import replace

from agent.hypervisor.disk_plan import Merge, WantedDisk
from agent.libvirt.disks import offline_merges
from agent.libvirt.storage.disk_domains import MERGE_HELPER_PREFIX
from shared.errors import HypervisorError
from shared.model import ObservedPower
from tests.contract.hypervisor_worlds import LibvirtWorld
from tests.worlds.contract.guest_backups import DISK, Node, libvirtd, node
from tests.worlds.contract.guest_disks import ROOT, ROOT_1, ROOT_2, snapshot
from tests.worlds.contract.hypervisor import NAME, power_of
from tests.worlds.contract.standby_disks import only_on_libvirt, quick_simulation, shows

__all__ = ["libvirtd", "node", "quick_simulation"]

ROOT_3 = ROOT.replace(".qcow2", "+3.qcow2")
HELPER = MERGE_HELPER_PREFIX + NAME
FIRST = Merge("root", ROOT_1, ROOT)


def disk(*files: str) -> WantedDisk:
    return replace(DISK, files=files)


async def data_of(node: Node, name: str) -> dict[int, int]:
    return {block: content for block, content in (await shows(node, name)).items() if content}


async def stop_with_three_files(node: Node) -> None:
    """Leave a checkpoint that begins in the middle file, and blocks 2 and 3 changed since."""
    node.write(1, 1)
    await snapshot(node.driver, ROOT_1)
    node.write(1, 9)
    await node.begin(1, disks=(disk(ROOT, ROOT_1),))
    await node.end(1)
    node.write(2, 2)
    await snapshot(node.driver, ROOT_2)
    node.write(3, 3)
    await node.driver.stop(NAME, 1)


async def changes_since_checkpoint(node: Node, *files: str) -> set[int] | None:
    """Return the blocks that an incremental backup reads; None if it reads all."""
    opened = await node.begin(2, 1, generation=0, disks=(disk(*files),))
    marked = node.disks.marked(opened, "root")
    await node.end(2)
    return marked


@pytest.mark.both_debians
async def test_merges_preserve_the_disk_its_snapshot_and_its_checkpoint(node: Node) -> None:
    driver = node.driver
    node.write(1, 1)
    node.write(2, 1)
    await snapshot(driver, ROOT_1)
    await node.begin(1, disks=(disk(ROOT, ROOT_1),))
    await node.end(1)
    node.write(2, 0)
    node.write(3, 3)
    await snapshot(driver, ROOT_2)
    node.write(4, 4)
    await snapshot(driver, ROOT_3)
    node.write(3, 5)
    with pytest.raises(HypervisorError):
        await driver.disks.merge_stopped(NAME, disk(ROOT, ROOT_1, ROOT_2, ROOT_3), FIRST)
    await driver.stop(NAME, 1)

    await driver.disks.merge_stopped(NAME, disk(ROOT, ROOT_1, ROOT_2, ROOT_3), FIRST)
    assert await data_of(node, ROOT) == await data_of(node, ROOT_1) == {1: 1, 3: 3}
    await driver.delete_volume("default", ROOT_1)
    await driver.disks.merge_stopped(NAME, disk(ROOT, ROOT_2, ROOT_3), Merge("root", ROOT_2, ROOT))
    await driver.delete_volume("default", ROOT_2)

    assert (await driver.disks.content("default")).below == {ROOT_3: ROOT}
    assert await data_of(node, ROOT_3) == {1: 1, 3: 5, 4: 4}
    assert await changes_since_checkpoint(node, ROOT, ROOT_3) == {2, 3, 4}


@only_on_libvirt
async def test_merge_of_a_disk_that_has_grown_loses_no_change(node: Node) -> None:
    await snapshot(node.driver, ROOT_1)
    await node.driver.disks.resize(NAME, 1, "vda", 2)
    await node.begin(1, disks=(disk(ROOT, ROOT_1),))
    await node.end(1)
    node.write(20_000, 2)
    await snapshot(node.driver, ROOT_2)
    await node.driver.disks.resize(NAME, 1, "vda", 3)
    await node.driver.stop(NAME, 1)
    await node.driver.disks.merge_stopped(NAME, disk(ROOT, ROOT_1, ROOT_2), FIRST)
    await node.driver.delete_volume("default", ROOT_1)
    assert await data_of(node, ROOT_2) == {20_000: 2}
    assert await changes_since_checkpoint(node, ROOT, ROOT_2) in (None, {20_000})


@pytest.mark.long
@only_on_libvirt
@pytest.mark.parametrize("victim", ["helper", "libvirtd"])
@pytest.mark.parametrize("step", ["_is_ready", "copy_bitmaps_to_top", "_bypass"])
async def test_killed_merge_loses_neither_data_nor_changes(
    node: Node, victim: str, step: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The merge is completed without another backup, as after the start of the VM."""
    assert isinstance(node.world, LibvirtWorld)
    process, disks, take_step = node.world.process, node.driver.disks, getattr(offline_merges, step)
    await stop_with_three_files(node)
    expected, has_died = await data_of(node, ROOT_2), threading.Event()

    def die_after_step(*arguments: Any) -> None:
        take_step(*arguments)
        if victim == "helper":
            process.signal_qemu(HELPER, signal.SIGKILL)
        else:
            process.kill()
        has_died.set()
        raise HypervisorError(f"{victim} has died")

    monkeypatch.setattr(offline_merges, step, die_after_step)
    with pytest.raises(HypervisorError):
        await disks.merge_stopped(NAME, disk(ROOT, ROOT_1, ROOT_2), FIRST)
    assert await asyncio.to_thread(has_died.wait, 60)
    monkeypatch.undo()
    if victim == "libvirtd":
        process.start()
        await node.driver.wait_connected()
    await disks.end_stopped_merge(NAME)
    assert await data_of(node, ROOT_2) == expected
    if (await disks.content("default")).below[ROOT_2] == ROOT_1:
        await disks.merge_stopped(NAME, disk(ROOT, ROOT_1, ROOT_2), FIRST)
    await node.driver.delete_volume("default", ROOT_1)
    assert await data_of(node, ROOT_2) == expected
    assert await changes_since_checkpoint(node, ROOT, ROOT_2) in (None, {2, 3})


@only_on_libvirt
async def test_start_of_the_guest_ends_a_merge(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    await stop_with_three_files(node)
    expected, has_begun = await data_of(node, ROOT_2), threading.Event()
    monkeypatch.setattr(offline_merges, "_is_ready", lambda domain: has_begun.set())
    merge = node.driver.disks.merge_stopped(NAME, disk(ROOT, ROOT_1, ROOT_2), FIRST)
    merging = asyncio.ensure_future(merge)
    assert await asyncio.to_thread(has_begun.wait, 60)
    await node.driver.start(NAME, 1)
    with pytest.raises(HypervisorError):
        await merging
    assert await power_of(node.driver) is ObservedPower.RUNNING
    opened = await node.begin(2, 1, disks=(disk(ROOT, ROOT_1, ROOT_2),))
    assert node.disks.read(opened, "root") == expected
    assert node.disks.marked(opened, "root") == {2, 3}
    await node.end(2)

"""The contract of captures for standbys and of merges of copies: on libvirt, and simulated."""

from __future__ import annotations

import asyncio
import contextlib
import json

import pytest
from msgspec.structs import replace

from agent.hypervisor.disk_plan import WantedDisk
from agent.hypervisor.standbys import CAPTURE_PREFIX, NO_BASE, CaptureSource
from agent.libvirt.disks.copy_targets import check_foreign_capture
from agent.libvirt.storage.qcow2_header import HEAD_BYTES
from shared.errors import GenerationMismatch, HypervisorError
from shared.messages.file_orders import FileCopy
from shared.messages.standby_orders import CapturedDisk
from shared.model import ObservedPower
from shared.text.units import GIB, MIB
from tests.contract.hypervisor_worlds import LibvirtWorld, SimulatedWorld
from tests.worlds.contract.guest_backups import (
    DISK,
    Node,
    kill_qemu,
    libvirtd,
    node,
    quiet_guest,
)
from tests.worlds.contract.guest_disks import DATA, ROOT
from tests.worlds.contract.hypervisor import (
    NAME,
    power_of,
    run_guest,
    until,
)
from tests.worlds.contract.standby_disks import (
    begin,
    capture,
    complete,
    file,
    only_on_libvirt,
    quick_simulation,
    shows,
    source,
    staging_pool,
)

__all__ = ["libvirtd", "node", "quick_simulation"]


async def lay(node: Node, captured: CapturedDisk, name: str, below: str | None = None) -> None:
    """Copy a captured file as the standby's node does."""
    copy = FileCopy(original=captured.file, copy=file(name), below=below, adds_backing=bool(below))
    await node.driver.disks.fetch(None, (copy,), lambda done, total: None)


@pytest.mark.both_debians
async def test_captures_lie_over_each_other_and_are_merged(node: Node) -> None:
    driver = node.driver
    node.write(1, 1)
    node.write(2, 1)
    (first,) = await begin(node, source(1))
    node.write(2, 2)
    assert (await driver.check_source(NAME, 1)).blockers == (), "a migration ends it"
    await complete(node, source(1))
    assert first.why_whole == NO_BASE
    await lay(node, first, "a")

    await driver.disks.resize(NAME, 1, "vda", 2)
    node.write(1, 0)
    node.write(20_000, 3)
    (second,) = await capture(node, source(2, 1))
    await lay(node, second, "b", "a")
    node.write(4, 4)
    await driver.stop(NAME, 1)
    (third,) = await capture(node, source(3, 2, generation=0))
    await lay(node, third, "c", "b")

    async def seen(name: str) -> dict[int, int]:
        return {block: content for block, content in (await shows(node, name)).items() if content}

    assert (second.why_whole, third.why_whole) == ("", "")
    assert await seen(third.file.name) == {4: 4}
    assert await seen("a") == {1: 1, 2: 1}
    assert await seen("c") == {2: 2, 4: 4, 20_000: 3}
    content = await driver.disks.content("default")
    assert content.below == {"b": "a", "c": "b"}
    if isinstance(node.world, LibvirtWorld):
        assert content.allocated_bytes["a"] <= (4 if content.has_base_images else 1) * MIB, (
            "a whole copy is thin"
        )
    assert await driver.standbys.other_uses([file("a"), file("b")]) != ()
    assert await driver.standbys.other_uses([file("a"), file("b"), file("c")]) == ()

    await driver.standbys.merge("default", "a", "b", "c")

    assert await seen("b") == {2: 2, 20_000: 3}
    await driver.delete_volume("default", "b")
    content = await driver.disks.content("default")
    assert (content.below, content.sizes_bytes["a"]) == ({"c": "a"}, 2 * GIB)
    await driver.disks.create_overlay(
        WantedDisk(name="root", pool="default", size_gib=3, files=("c", "d"))
    )
    assert await seen("d") == {2: 2, 4: 4, 20_000: 3}


async def test_backups_and_standbys_keep_each_others_marks_but_not_broken_ones(node: Node) -> None:
    driver, both = node.driver, (DISK, DATA)
    await capture(node, source(1))
    await node.begin(1)
    await node.end(1)
    node.write(1, 1)
    await driver.ensure_volume("default", DATA.files[0], 2)
    await driver.disks.attach(NAME, 1, DATA)

    root, data = await capture(node, replace(source(2, 1), disks=both))
    await driver.standbys.keep_checkpoints(NAME, ("copy-2",))

    assert not root.why_whole
    assert "no dirty bitmap" in data.why_whole
    assert node.disks.marked(await node.begin(2, 1), "root") == {1}
    await node.end(2)
    with pytest.raises(HypervisorError, match="already started"):
        await driver.standbys.prepare_capture(source(2, 1))
    assert (await driver.standbys.prepare_capture(source(3, 1)))["root"].why_whole
    with pytest.raises(GenerationMismatch):
        await driver.standbys.prepare_capture(source(3, generation=2))

    await capture(node, source(3))
    await kill_qemu(node)
    assert (await capture(node, source(4, 3, generation=0)))[0].why_whole
    await run_guest(driver, quiet_guest(2))
    assert not (await capture(node, source(5, 4, generation=2)))[0].why_whole


async def test_standbys_and_migrations_keep_each_others_bitmaps(node: Node) -> None:
    def for_peer(copy: int, generation: int = 1) -> CaptureSource:
        what = source(copy, copy - 1, generation)
        return replace(what, copy=f"peer-{copy}", base=f"peer-{copy - 1}")

    await capture(node, for_peer(1))
    node.write(1, 1)
    await capture(node, source(1))
    await node.driver.standbys.keep_checkpoints(NAME, ("copy-1",))
    node.write(2, 2)
    (moved,) = await capture(node, for_peer(2))
    await node.driver.standbys.keep_checkpoints(NAME, (), foreign=True)
    (copied,) = await capture(node, source(2, 1))

    assert (moved.why_whole, copied.why_whole) == ("", "")
    assert await shows(node, moved.file.name) == {1: 1, 2: 2}
    assert await shows(node, copied.file.name) == {2: 2}
    await node.driver.stop(NAME, 1)
    (last,) = await capture(node, for_peer(3, generation=0))
    assert last.why_whole
    if isinstance(node.world, LibvirtWorld) and staging_pool(node) == "default":
        for captured in (moved, last):  # the destination accepts them
            data = (node.world.process.pool_dir / captured.file.name).read_bytes()
            copy = FileCopy(original=captured.file, copy=captured.file, disk_gib=DISK.size_gib)
            check_foreign_capture(copy, data[:HEAD_BYTES], len(data))


def _throttle_capture(world: LibvirtWorld) -> None:
    """Ask QEMU itself: for ``virsh blockjob``, libvirt 11 knows no job of a backup."""
    monitor = ("qemu-monitor-command", NAME)
    (job,) = json.loads(world.process.virsh(*monitor, '{"execute": "query-block-jobs"}'))["return"]
    order = {"execute": "block-job-set-speed", "arguments": {"device": job["device"], "speed": 1}}
    assert "return" in json.loads(world.process.virsh(*monitor, json.dumps(order)))


async def test_capture_that_was_ended_is_not_complete_and_loses_no_marks(node: Node) -> None:
    driver = node.driver
    await capture(node, source(1))
    node.write(1, 1)
    if isinstance(node.world, SimulatedWorld):
        node.world.state.fabric.times = replace(node.world.state.fabric.times, capture_s=0.5)
    else:
        node.disks.write(NAME, "vda", 2, 1, blocks=8000)
    await begin(node, source(2, 1))
    if isinstance(node.world, LibvirtWorld):
        _throttle_capture(node.world)

    await driver.standbys.end_leftovers()

    with pytest.raises(HypervisorError, match="not written all"):
        await driver.standbys.capture_progress(source(2, 1))
    assert not (await driver.disks.attached(NAME, 1))[0].busy
    assert not (await driver.standbys.prepare_capture(source(3, 1)))["root"].why_whole


async def test_start_ends_the_capture_of_a_stopped_vm(node: Node) -> None:
    driver = node.driver
    await driver.stop(NAME, 1)
    await begin(node, source(1, generation=0))
    assert [each.name for each in await driver.domains()] == [NAME]

    await run_guest(driver, quiet_guest(2))

    with pytest.raises(HypervisorError):
        await driver.standbys.capture_progress(source(1, generation=0))
    await driver.standbys.end_capture(NAME)
    assert await power_of(driver) is ObservedPower.RUNNING
    assert ROOT in await driver.volumes("default")


async def restart_libvirtd(node: Node) -> None:
    node.world.libvirtd_dies()
    await asyncio.sleep(0.5)
    node.world.libvirtd_returns()

    async def answers() -> bool:
        with contextlib.suppress(HypervisorError):
            return bool(await node.driver.domains())
        return False

    await until(answers, "libvirtd answers")


@pytest.mark.long
@pytest.mark.parametrize("after_s", [0.0, 0.04, 0.08, 0.12, 0.16, 0.2, 0.25, 0.3, 0.35, 0.4])
async def test_capture_is_exact_or_fails_when_libvirtd_dies(node: Node, after_s: float) -> None:
    standbys = node.driver.standbys
    (first,) = await capture(node, source(1))
    await lay(node, first, "a")
    node.disks.write(NAME, "vda", 1, 1, blocks=2000)
    await standbys.prepare_capture(source(2, 1))
    second = CapturedDisk(disk="root", file=replace(first.file, name=f"{CAPTURE_PREFIX}second"))
    beginning = asyncio.ensure_future(standbys.begin_capture(source(2, 1), (second,)))
    await asyncio.sleep(after_s)

    await restart_libvirtd(node)

    expected = dict.fromkeys(range(1, 2001), 1)
    with contextlib.suppress(HypervisorError):
        await beginning
        await complete(node, source(2, 1))
        assert await shows(node, second.file.name) == expected
    await standbys.end_capture(NAME)
    generation = 1
    if (await node.driver.check_source(NAME, 1)).blockers:  # see the next test
        await node.driver.stop(NAME, 1)
        await run_guest(node.driver, quiet_guest(generation := 2))
    (third,) = await capture(node, source(3, 1, generation))
    assert not third.why_whole
    assert await shows(node, third.file.name) == expected


@pytest.mark.long
@only_on_libvirt
async def test_bitmap_that_a_dying_libvirtd_has_left_is_deleted(node: Node) -> None:
    await capture(node, source(1))
    assert isinstance(node.world, LibvirtWorld)
    device = "/machine/peripheral/virtio-disk0/virtio-backend"
    said = node.world.process.virsh("qemu-monitor-command", NAME, '{"execute": "query-block"}')
    (top,) = (each["inserted"] for each in json.loads(said)["return"] if each["qdev"] == device)
    bitmap = {"node": top["node-name"], "name": "backup-vda", "disabled": True}
    add = json.dumps({"execute": "block-dirty-bitmap-add", "arguments": bitmap})
    assert "error" not in node.world.process.virsh("qemu-monitor-command", NAME, add)

    assert not (await capture(node, source(2, 1)))[0].why_whole


@pytest.mark.long
@only_on_libvirt
async def test_job_that_libvirt_cannot_end_is_named_with_its_remedy(node: Node) -> None:
    assert isinstance(node.world, LibvirtWorld)
    status = node.world.process.root / f"run/libvirt/qemu/{NAME}.xml"
    job = "<job type='none' async='backup' flags='0x0'/>"
    status.write_text(status.read_text().replace("<vcpus>", f"{job}<vcpus>", 1))

    await restart_libvirtd(node)

    with pytest.raises(HypervisorError, match="stop the VM and start it again"):
        await node.driver.standbys.prepare_capture(source(1))
    (blocker,) = (await node.driver.check_source(NAME, 1)).blockers
    assert "stop the VM and start it again" in blocker.message
    assert await node.driver.migration_end(NAME) is not None
    await node.driver.stop(NAME, 1)
    await run_guest(node.driver, quiet_guest(2))
    await capture(node, source(1, generation=2))


@pytest.mark.long
@pytest.mark.parametrize("after_s", [0.1, 0.3, 0.5, 0.7, 1.0])
async def test_merge_changes_no_copy_when_libvirtd_dies(node: Node, after_s: float) -> None:
    standbys, below = node.driver.standbys, None
    for number, name in enumerate("abc", start=1):
        node.disks.write(NAME, "vda", number, number, blocks=4000 if name == "b" else 1)
        (captured,) = await capture(node, source(number, number - 1))
        await lay(node, captured, name, below)
        below = name
    expected = await shows(node, "c")
    merging = asyncio.ensure_future(standbys.merge("default", "a", "b", "c"))
    await asyncio.sleep(after_s)

    await restart_libvirtd(node)

    with contextlib.suppress(HypervisorError):
        await merging
    await standbys.end_merge(file("a"))
    assert await standbys.other_uses([file(name) for name in "abc"]) == ()
    assert await shows(node, "c") == expected
    if (await node.driver.disks.content("default")).below["c"] == "b":
        await standbys.merge("default", "a", "b", "c")
    await node.driver.delete_volume("default", "b")
    assert await shows(node, "c") == expected

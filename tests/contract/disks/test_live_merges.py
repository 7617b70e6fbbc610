"""The contract of merges under a running guest: on libvirt with disk leases, and simulated."""

from __future__ import annotations

import asyncio
import signal
import subprocess
import threading
from typing import Any

import pytest
from msgspec.structs import replace

from agent.append_log import MemoryLog
from agent.disk_precedence import Precedence
from agent.fence import Fence, PivotFacts, RunningGuest
from agent.hypervisor.disk_names import merge_guard
from agent.hypervisor.disk_plan import CopyMode, Merge
from agent.libvirt.disks import unlocked_merges
from agent.libvirt.disks.disk_copies import ask_qemu
from agent.libvirt.disks.file_pins import PIN_PREFIX
from agent.libvirt.storage.disk_domains import LIVE_HELPER_PREFIX
from agent.storage.pivots import Pivots
from agent.workqueue import WorkQueue
from shared.errors import DiskLocked, HypervisorError
from shared.model import BootSpec, DiskSpec, ObservedPower
from shared.parts.attachments import PoolFile
from shared.parts.disk_moves import DiskPivot
from shared.runtime.executor import inline
from tests.contract.disks.open_disks import written_blocks
from tests.contract.hypervisor_worlds import LibvirtWorld, SimulatedWorld
from tests.worlds.contract.guest_backups import DISK, SPEC, Node, libvirtd, node
from tests.worlds.contract.guest_disks import ROOT, attached, snapshot, until_merged
from tests.worlds.contract.hypervisor import NAME, definition, power_of, run_guest, until
from tests.worlds.contract.standby_disks import (
    capture,
    file,
    only_on_libvirt,
    quick_simulation,
    source,
)

__all__ = ["libvirtd", "node", "quick_simulation"]

A, B, C, D, E, F = ROOT, *(ROOT.replace(".qcow2", f"+{number}.qcow2") for number in range(1, 6))
HELPER = LIVE_HELPER_PREFIX + NAME
in_directories = pytest.mark.parametrize(
    "node", ["simulated", pytest.param("libvirt", marks=pytest.mark.libvirt)], indirect=True
)


@pytest.fixture(autouse=True)
async def idle_guest(node: Node) -> None:
    """The tiny guest would count its boot on the disk, sooner or later."""
    await node.driver.stop(NAME, 1)
    wanted = definition(disks=SPEC)
    await run_guest(node.driver, replace(wanted, spec=replace(wanted.spec, boot=BootSpec())))


def data_of(node: Node, name: str) -> dict[int, int]:
    """Return what a reader gets who follows the headers."""
    if isinstance(node.world, SimulatedWorld):
        return {block: n for block, n in node.world.state.storage.read(file(name)).items() if n}
    assert isinstance(node.world, LibvirtWorld)
    path, raw = node.world.process.pool_dir / name, node.world.process.root / "read"
    subprocess.run(("qemu-img", "convert", "-U", "-O", "raw", path, raw), check=True)
    return dict(written_blocks(raw))


async def commit(node: Node, upper: str, lower: str, pool: str = "default") -> list[float]:
    shares: list[float] = []

    def note(done: int, total: int) -> None:
        shares.append(done / max(total, 1))

    await node.driver.disks.commit_live(NAME, 1, pool, Merge("vda", upper, lower), note)
    return shares


async def pause_for_pivot(node: Node, new: str, below: str) -> None:
    driver = node.driver
    await driver.disks.begin_copy(NAME, 1, "vda", file(new), CopyMode(shallow=True, below=below))

    async def is_ready() -> bool:
        copy = await driver.disks.copy_of(NAME, 1, "vda")
        return copy is not None and copy.has_all

    await until(is_ready, "the top file is copied")
    await driver.pause(NAME, 1)


async def pivot(node: Node, new: str, below: str, *, deletes: tuple[str, ...]) -> None:
    driver = node.driver
    await pause_for_pivot(node, new, below)
    await driver.disks.switch_to_copy(NAME, 1, "vda")
    for name in deletes:
        await driver.delete_volume("default", name)
    await driver.resume(NAME, 1)


async def backup(node: Node, number: int, top: str) -> tuple[dict[int, int], set[int] | None]:
    """Return what the guest reads, and the blocks of an incremental backup; None for a full one."""
    opened = await node.begin(number, number - 1, disks=(replace(DISK, files=(top,)),))
    seen, marked = node.disks.read(opened, "root"), node.disks.marked(opened, "root")
    await node.end(number)
    return {block: content for block, content in seen.items() if content}, marked


async def write_four_files(node: Node) -> None:
    """Leave a checkpoint that begins in B, and blocks 2, 3 and 4 changed since."""
    node.write(1, 1)
    node.write(2, 1)
    await snapshot(node.driver, B)
    await backup(node, 1, B)
    node.write(2, 0)
    node.write(3, 3)
    await snapshot(node.driver, C)
    node.write(4, 4)
    await snapshot(node.driver, D)


@in_directories
@pytest.mark.both_debians
async def test_merges_into_one_file_preserve_the_disk_and_keep_backups_incremental(
    node: Node,
) -> None:
    disks = node.driver.disks
    await write_four_files(node)
    assert (await commit(node, B, A))[-1] == 1
    assert data_of(node, A) == {1: 1, 3: 3}
    assert (await disks.content("default")).below[C] == B
    await disks.set_backing_live(NAME, "default", C, A)
    assert (await attached(node.driver))["vda"].files == (A, B, C, D)
    node.write(3, 5)
    assert 0 < await disks.top_bytes(NAME, 1, "vda") < 2**24
    await pivot(node, E, C, deletes=(D, B))
    assert (await attached(node.driver))["vda"].files == (A, C, E)

    await commit(node, C, A)
    await pivot(node, F, A, deletes=(E, C))
    assert (await disks.content("default")).below == {F: A}
    assert await backup(node, 2, F) == ({1: 1, 3: 5, 4: 4}, {2, 3, 4})


@in_directories
async def test_standby_copies_stay_incremental(node: Node) -> None:
    async def why_whole(copy: int, top: str) -> str:
        wanted = replace(source(copy, copy - 1), disks=(replace(DISK, files=(top,)),))
        (captured,) = await capture(node, wanted)
        await node.driver.delete_volume(captured.file.pool, captured.file.name)
        return captured.why_whole

    await snapshot(node.driver, B)
    await why_whole(1, B)
    node.write(1, 1)
    await snapshot(node.driver, C)
    await commit(node, B, A)
    assert await why_whole(2, C) == ""
    await pivot(node, D, A, deletes=(C, B))
    assert await why_whole(3, D) == ""


@only_on_libvirt
async def test_guest_writes_to_no_backing_file_when_a_checkpoint_is_deleted(node: Node) -> None:
    """Its cached metadata of A is outdated after the commit, and would corrupt that file."""
    assert isinstance(node.world, LibvirtWorld)
    await backup(node, 1, A)
    await snapshot(node.driver, B)
    node.write(1, 1)
    await snapshot(node.driver, C)
    await commit(node, B, A)
    lower = node.world.process.pool_dir / A
    before = lower.read_bytes()
    assert await backup(node, 2, C) == ({1: 1}, {1})
    assert lower.read_bytes() == before
    assert await backup(node, 3, C) == ({1: 1}, set())


@only_on_libvirt
@pytest.mark.both_debians
async def test_commit_by_another_tool_is_refused_until_the_pivot(node: Node) -> None:
    assert isinstance(node.world, LibvirtWorld)
    disks = node.driver.disks
    await write_four_files(node)
    await commit(node, B, A)
    with pytest.raises(HypervisorError, match="Failed to get"):
        await disks.merge(NAME, 1, Merge("vda", B, A))
    await disks.set_backing_live(NAME, "default", C, A)
    await pivot(node, E, C, deletes=(D, B))
    await attached(node.driver)
    nodes = node.world.process.virsh("qemu-monitor-command", NAME, "query-named-block-nodes")
    assert A in nodes
    assert PIN_PREFIX not in nodes


@only_on_libvirt
@pytest.mark.both_debians
async def test_aborted_commit_of_the_guest_leaves_the_disk_and_its_checkpoint(node: Node) -> None:
    """Only in Ceph does the agent start one; here it is throttled to a block a minute."""
    assert isinstance(node.world, LibvirtWorld)
    disks, directory = node.driver.disks, node.world.process.pool_dir
    await backup(node, 1, A)
    await snapshot(node.driver, B)
    written = dict.fromkeys(range(2, 10, 2), 2)
    for block in written:
        node.write(block, 2)
    await snapshot(node.driver, C)
    files = ("--base", str(directory / A), "--top", str(directory / B))
    node.world.process.virsh("blockcommit", NAME, "vda", *files, "--bytes", "--bandwidth", "1000")

    async def has_begun() -> bool:
        done_bytes, total_bytes = (await attached(node.driver))["vda"].merging or (0, 0)
        return 0 < done_bytes < total_bytes

    await until(has_begun, "the commit has begun")
    for _ in range(2):
        await disks.abort_merge(NAME, 1, "vda")
    await until_merged(node.driver)
    await snapshot(node.driver, D)
    assert (await attached(node.driver))["vda"].files == (A, B, C, D)
    assert (await disks.content("default")).below[C] == B
    assert await backup(node, 2, D) == (written, set(written))


@only_on_libvirt
@pytest.mark.long
@pytest.mark.parametrize("is_made", [False, True])
async def test_new_agent_resumes_a_pivot_in_a_pool_that_no_leader_has_sent(
    node: Node, is_made: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    driver, fence = node.driver, Fence(MemoryLog(), inline)
    await snapshot(driver, B)
    node.write(1, 1)
    await pause_for_pivot(node, C, A)
    if is_made:
        await driver.disks.switch_to_copy(NAME, 1, "vda")
    guest = RunningGuest(domain_name=NAME, generation=1, epoch=0, revision=0)
    begun = DiskPivot(disk="root", pool="default", old=B, new=C, change=2)
    await fence.record_pivot(NAME, PivotFacts(pivot=begun, guest=guest))
    pivots = Pivots(driver, driver.disks, driver.restores, fence, Precedence(WorkQueue()))
    with monkeypatch.context() as patch:
        for known in ("offered", "_directories", "_pools"):
            patch.setattr(vars(driver)["_pools"], known, {})
        await asyncio.wait_for(pivots.resume_guests(), 120)
    assert await power_of(driver) is ObservedPower.RUNNING
    assert fence.facts(NAME).pivot == PivotFacts(pivot=begun, is_made=is_made)
    assert (B in await driver.volumes("default")) is not is_made
    assert await driver.disks.copy_of(NAME, 1, "vda") is None


@only_on_libvirt
async def test_merge_of_a_disk_that_has_grown(node: Node) -> None:
    await snapshot(node.driver, B)
    await node.driver.disks.resize(NAME, 1, "vda", 2)
    node.write(20_000, 2)
    await snapshot(node.driver, C)
    await commit(node, B, A)
    await pivot(node, D, A, deletes=(C, B))
    assert data_of(node, D) == {20_000: 2}


@only_on_libvirt
@pytest.mark.parametrize("grows", [False, True])
async def test_guest_still_reads_its_bitmaps_after_an_interrupted_commit_is_repeated(
    node: Node, grows: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    await backup(node, 1, A)
    node.write(1, 1)
    await snapshot(node.driver, B)
    if grows:
        await node.driver.disks.resize(NAME, 1, "vda", 2)
    written = {1: 1} | dict.fromkeys(range(2, 12, 2), 2)
    for block in range(2, 12, 2):
        node.write(block, 2)
    await snapshot(node.driver, C)

    def interrupt(domain: Any, command: str, **arguments: Any) -> Any:
        if command == "block-commit":
            ask_qemu(domain, "blockdev-del", **{"node-name": "upper"})
            ask_qemu(domain, "blockdev-del", **{"node-name": "lower"})
            raise HypervisorError("the merge was cancelled")
        return ask_qemu(domain, command, **arguments)

    with monkeypatch.context() as patch:
        patch.setattr(unlocked_merges, "ask_qemu", interrupt)
        with pytest.raises(HypervisorError, match="cancelled"):
            await commit(node, B, A)
    await commit(node, B, A)
    await pivot(node, D, A, deletes=(C, B))
    assert data_of(node, D) == written
    if not grows:
        assert await backup(node, 2, D) == (written, set(written))


@only_on_libvirt
@pytest.mark.long
async def test_guest_still_reads_its_bitmaps_after_repeated_changes_of_a_header(node: Node) -> None:
    """QEMU allocates a bitmap directory last, so no bitmap gets the cluster of an earlier one."""
    await write_four_files(node)
    await commit(node, B, A)
    for backing in (A, B, A):
        await node.driver.disks.set_backing_live(NAME, "default", C, backing)
        await attached(node.driver)
    await pivot(node, E, C, deletes=(D, B))
    assert await backup(node, 2, E) == ({1: 1, 3: 3, 4: 4}, {2, 3, 4})


@only_on_libvirt
async def test_checkpoint_that_begins_below_the_merged_files_stays_incremental(node: Node) -> None:
    await backup(node, 1, A)
    for block, name in enumerate((B, C, D), start=1):
        node.write(block, 1)
        await snapshot(node.driver, name)
    await commit(node, C, B)
    await pivot(node, E, B, deletes=(D, C))
    assert await backup(node, 2, E) == ({1: 1, 2: 1, 3: 1}, {1, 2, 3})


@only_on_libvirt
@pytest.mark.parametrize("victim", ["helper", pytest.param("libvirtd", marks=pytest.mark.long)])
async def test_repeated_commit_after_a_kill_loses_neither_data_nor_changes(
    node: Node, victim: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert isinstance(node.world, LibvirtWorld)
    process, has_died = node.world.process, threading.Event()
    await backup(node, 1, A)
    node.write(1, 1)
    await snapshot(node.driver, B)
    node.write(2, 2)
    await snapshot(node.driver, C)

    def die(*_: Any) -> None:
        if victim == "helper":
            process.signal_qemu(HELPER, signal.SIGKILL)
        else:
            process.kill()
        has_died.set()
        raise HypervisorError(f"{victim} has died")

    monkeypatch.setattr(unlocked_merges, "_await_job", die)
    with pytest.raises(HypervisorError):
        await commit(node, B, A)
    assert await asyncio.to_thread(has_died.wait, 60)
    monkeypatch.undo()
    if victim == "libvirtd":
        process.start()
        await node.driver.wait_connected()
    await commit(node, B, A)
    await pivot(node, D, A, deletes=(C, B))
    assert await backup(node, 2, D) == ({1: 1, 2: 2}, {1, 2})


@in_directories
async def test_helper_that_outlives_its_guest_is_reported_until_it_is_ended(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    driver = node.driver
    await snapshot(driver, B)
    await snapshot(driver, C)
    if isinstance(node.world, SimulatedWorld):
        node.world.state.storage.helpers[NAME] = "default"
    else:
        monkeypatch.setattr(unlocked_merges, "end_helper", lambda *_: None)
        await commit(node, B, A)
    await driver.stop(NAME, 1)
    assert [domain.has_helper for domain in await driver.domains()] == [True]
    await driver.disks.end_live_merge(NAME)
    domain = await driver.domain(NAME)
    assert domain is not None
    assert not domain.has_helper


@only_on_libvirt
async def test_guard_file_keeps_a_second_helper_out_of_a_shared_pool(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    driver = node.driver
    await driver.stop(NAME, 1)
    await driver.ensure_volume("shared", A, 1)
    await run_guest(driver, definition(disks=(DiskSpec(name="root", size_gib=1, pool="shared"),)))
    for name in (B, C):
        overlay = {"vda": PoolFile(pool="shared", name=name)}
        await driver.disks.switch_to_overlays(NAME, 1, overlay, quiesced=False)
    has_begun, may_end = threading.Event(), threading.Event()
    with monkeypatch.context() as other_node:
        other_node.setattr(unlocked_merges, "_prepare_guest", lambda *_: hold(has_begun, may_end))
        first = asyncio.ensure_future(commit(node, B, A, "shared"))
        assert await asyncio.to_thread(has_begun.wait, 60)
    try:
        with monkeypatch.context() as this_node:
            this_node.setattr(unlocked_merges, "LIVE_HELPER_PREFIX", f"{LIVE_HELPER_PREFIX}2-")
            with pytest.raises(DiskLocked):
                await commit(node, B, A, "shared")
    finally:
        may_end.set()
        await first
    assert merge_guard(NAME) not in await driver.volumes("shared")


@only_on_libvirt
async def test_merge_names_a_backing_file_that_the_guest_has_kept_writable(node: Node) -> None:
    driver = node.driver
    await driver.stop(NAME, 1)
    await driver.ensure_volume("shared", A, 1)
    await run_guest(driver, definition(disks=(DiskSpec(name="root", size_gib=1, pool="shared"),)))
    path = next(node.world.process.root.rglob(f"shared*/{A}"))
    for name, mode in ((B, 0), (C, 0o600)):
        path.chmod(mode)  # at first QEMU cannot reopen it
        overlay = {"vda": PoolFile(pool="shared", name=name)}
        await driver.disks.switch_to_overlays(NAME, 1, overlay, quiesced=False)
    with pytest.raises(HypervisorError, match=f"kept '{A}' open for writing"):
        await commit(node, B, A, "shared")
    assert merge_guard(NAME) not in await driver.volumes("shared")


def hold(has_begun: threading.Event, may_end: threading.Event) -> list[object]:
    has_begun.set()
    may_end.wait(60)
    return []  # no bitmaps to continue

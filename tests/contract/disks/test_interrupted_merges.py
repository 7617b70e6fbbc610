"""A QEMU that dies just as a merge ends loses no data: on libvirt, with the real agent."""

from __future__ import annotations

import asyncio
import signal
import subprocess

import pytest
from msgspec.structs import replace

from agent.hypervisor.disk_plan import Merge, SkippedFile
from agent.hypervisor.port import Hypervisor
from agent.libvirt.storage.qcow2_header import PAGE_BYTES, with_backing
from agent.libvirt.storage.stores import DirectoryStore, store_of
from shared.errors import HypervisorError
from shared.messages.protocol import Intent
from shared.model import ObservedPower
from shared.parts.attachments import DiskFiles, DiskState, PoolFile, VmSnapshot
from tests.contract import agent_on_libvirt as real
from tests.contract.disks.open_disks import LibvirtAccess, written_blocks
from tests.contract.hypervisor_worlds import LibvirtWorld
from tests.contract.libvirt_process import LibvirtProcess
from tests.worlds.contract.guest_backups import DISK, Node, libvirtd, node
from tests.worlds.contract.guest_disks import ROOT, ROOT_1, ROOT_2, snapshot
from tests.worlds.contract.hypervisor import NAME, until
from tests.worlds.contract.standby_disks import shows
from tests.worlds.core.world import BORN

__all__ = ["libvirtd", "node"]

VM = real.VM
A, B, C, D = real.ROOT, *(real.ROOT.replace(".qcow2", f"+{n}.qcow2") for n in (1, 2, 3))
FILES = (A, B, C, D)
# A snapshot ends in B, so only B is merged.
RECORDED = DiskState(
    change=3,
    files=(DiskFiles(disk="root", files=FILES),),
    snapshots=(
        VmSnapshot(
            id="s-1", name="s", created_at=BORN, files=(DiskFiles(disk="root", files=(A, B)),)
        ),
    ),
)


def data_in(process: LibvirtProcess, name: str) -> dict[int, int]:
    """Return what a reader gets who follows the headers."""
    raw = process.root / "read"
    convert = ("qemu-img", "convert", "-U", "-O", "raw", process.pool_dir / name, raw)
    subprocess.run(convert, check=True)
    return dict(written_blocks(raw))


async def until_crashed(driver: Hypervisor, name: str) -> None:
    async def has_died() -> bool:
        domain = await driver.domain(name)
        return domain is not None and domain.power is ObservedPower.CRASHED

    await until(has_died, "QEMU is killed")


async def die_as_the_merge_ends(there: real.LibvirtNode) -> dict[int, int]:
    """Kill QEMU as it flushes C's new header, while no agent runs; return the guest's data."""
    process = there.process
    there.want()
    await there.until(lambda report: report.power is ObservedPower.RUNNING)
    await there.stop_agent()
    driver = there.make_driver()
    running = asyncio.create_task(driver.run())
    await driver.wait_connected()
    disks, expected = driver.disks, {}
    for number, name in enumerate(FILES, start=1):
        if name != A:
            overlay = {"vda": PoolFile(pool="default", name=name)}
            await disks.switch_to_overlays(VM, 1, overlay, quiesced=False)
        LibvirtAccess(process).write(VM, "vda", number, number)
        expected[number] = number
    # As after a start on these files, the definition names only the last one.
    top = PoolFile(pool="default", name=D)
    await disks.redefine(VM, (top,), top)
    with process.killing_qemu_at_flush(VM, C):
        await disks.merge(VM, 1, Merge("vda", B, A))
        await until_crashed(driver, VM)
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)
    await driver.close()
    await restart_agent(there)  # it has no desired state yet
    assert data_in(process, D) != expected, "the kill has missed its moment"
    return expected


async def restart_agent(there: real.LibvirtNode) -> None:
    await there.start_agent()
    await there.driver.wait_connected()


@pytest.mark.libvirt
@pytest.mark.parametrize("then", ["start", "stay-stopped", "no-domain"])
async def test_the_agent_repeats_the_merge(libvirtd: LibvirtProcess, then: str) -> None:
    async with real.agent_on(libvirtd) as there:
        expected = await die_as_the_merge_ends(there)
        if then == "no-domain":  # as on another node that shares the pool
            libvirtd.virsh("undefine", VM)
            there.log = type(there.log)()
            libvirtd.kill()
            libvirtd.start()
            await restart_agent(there)
        stopped = {"intent": Intent.STOP, "permitted": False, "may_merge": True}
        if then != "stay-stopped":
            there.want(disks=RECORDED, has_run=True, generation=2)
            await there.until(lambda report: report.power is ObservedPower.RUNNING)
            (disk,) = await there.driver.disks.attached(VM, 2)
            assert (disk.files, data_in(libvirtd, D)) == (FILES, expected)
            stopped["generation"] = 2  # a merge under the guest would need a leader for its pivot
        there.want(disks=RECORDED, has_run=True, **stopped)
        await there.until(lambda report: report.merged_files)
        assert B not in await there.driver.volumes("default")
        assert data_in(libvirtd, D) == expected


@pytest.mark.libvirt
async def test_a_start_by_another_tool_still_reads_the_upper_file(libvirtd: LibvirtProcess) -> None:
    async with real.agent_on(libvirtd) as there:
        await die_as_the_merge_ends(there)
        libvirtd.virsh("start", VM)
        (disk,) = await there.driver.disks.attached(VM, 1)
        assert disk.files == FILES


async def test_relink_gives_an_overlay_its_backing_file_back(node: Node) -> None:
    disks = node.driver.disks
    skipped = SkippedFile(pool="default", name=ROOT_1, overlay=ROOT_2, top=ROOT_2)
    await snapshot(node.driver, ROOT_1)
    await node.begin(1, disks=(replace(DISK, files=(ROOT, ROOT_1)),))
    await node.end(1)
    node.write(1, 1)
    await snapshot(node.driver, ROOT_2)
    node.write(2, 2)
    with pytest.raises(HypervisorError):
        await disks.relink(NAME, skipped)
    await node.driver.stop(NAME, 1)
    if isinstance(node.world, LibvirtWorld):
        store = store_of(node.world.driver._pools, "default")
        if isinstance(store, DirectoryStore):  # Ceph would take 30 s to notice
            # A killed QEMU leaves inconsistent dirty bitmaps.
            await node.driver.start(NAME, 1)
            node.world.process.signal_qemu(NAME, signal.SIGKILL)
            await until_crashed(node.driver, NAME)
        head, lower = await store.read(ROOT_2, 0, PAGE_BYTES), await store.backing(ROOT)
        await store.write_header(ROOT_2, with_backing(head, lower.path))
    else:
        node.world.state.storage.over["default", ROOT_2] = ROOT
    assert await shows(node, ROOT_2) == {2: 2}
    await disks.relink(NAME, skipped)
    assert await shows(node, ROOT_2) == {1: 1, 2: 2}

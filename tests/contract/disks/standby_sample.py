"""Makes the sample of a standby's files with the agent's own code, on a real libvirt.

One pool holds both sides: the VM's disk with its dirty bitmap, and the series of its copies.
"""

from __future__ import annotations

import asyncio
import random
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from agent.append_log import MemoryLog
from agent.fence import Fence
from agent.files.fetcher import FileFetcher
from agent.pools.markers import PoolMarkers
from agent.simulated.fabric import SimulatedFabric, SimulatedRelays
from agent.standby.series import SeriesStore
from shared.messages.standby_orders import KeepCopies, ReceiveCopy, StandbyJobState
from shared.messages.vault import Stage
from shared.records.standbys import StandbyDisk
from shared.runtime.executor import inline
from tests.contract.disks.open_disks import LibvirtAccess
from tests.contract.hypervisor_worlds import LibvirtWorld, libvirt_driver, libvirt_settings
from tests.contract.libvirt_process import LibvirtProcess, libvirt_process
from tests.worlds.contract.guest_backups import Node, start
from tests.worlds.contract.hypervisor import NAME, remove_all
from tests.worlds.contract.standby_disks import capture, source

SERIES = "series-1"
DISKS = (StandbyDisk(name="root", pool="default", size_gib=1),)
# qcow2 headers name backing files by their path. This one is private to each test's libvirtd.
POOL = Path("/var/lib/libvirt/standbys")
# The blocks that the guest writes before each copy, and after the last one.
WRITES = ({1: 1, 2: 1}, {2: 2, 3: 2}, {1: 0, 4: 3}, {9000: 4})
WRITTEN_LAST = {5: 5}
KEPT = (3, 4)
WORK_LIMIT_S = 60


def pool_directory(process: LibvirtProcess) -> Path:
    """Return where ``POOL`` is for programs outside libvirtd's mount namespace."""
    return process.root / POOL.relative_to("/")


@asynccontextmanager
async def standby_node(process: LibvirtProcess) -> AsyncIterator[tuple[Node, SeriesStore]]:
    """Yield a node and the keeper of its series; its domains and volumes are removed afterwards."""
    settings = replace(libvirt_settings(process), pool_dirs={"default": POOL})
    async with libvirt_driver(settings) as driver:
        # Local copies use no relay.
        markers = PoolMarkers(driver, dict, lambda: None, random.Random())
        fetcher = FileFetcher(driver.disks, SimulatedRelays(SimulatedFabric(), "n1"), markers)
        fence = Fence(MemoryLog(), inline)
        keeper = SeriesStore(driver, driver.standbys, driver.disks, fetcher, fence, dict)
        try:
            yield Node(LibvirtWorld(process, driver), driver, LibvirtAccess(process)), keeper
        finally:
            await keeper.close()
            await remove_all(driver)


async def finished(carry_out: Any, order: object) -> StandbyJobState:
    """Repeat an order as the leader does, until its work has succeeded."""
    async with asyncio.timeout(WORK_LIMIT_S):
        work = await carry_out(order)
        while work.stage in (Stage.WAITING, Stage.WORKING):
            await asyncio.sleep(0.05)
            work = await carry_out(order)
    assert work.stage is Stage.DONE, work.problem
    return work


async def add_copy(node: Node, keeper: SeriesStore, number: int, generation: int = 1) -> bool:
    """Capture the disk and receive the copy; return whether it is incremental."""
    wanted = source(number, number - 1, generation)
    (captured,) = await capture(node, wanted)
    order = ReceiveCopy(
        vm=NAME,
        series=SERIES,
        copy=wanted.copy,
        base=wanted.base,
        disks=DISKS,
        captured=(captured,),
        peer="n1",
        offer=None,  # type: ignore[arg-type]
    )
    await finished(keeper.receive, order)
    await node.driver.delete_volume("default", captured.file.name)
    return not captured.why_whole


async def keep_copies(keeper: SeriesStore, *numbers: int) -> None:
    keep = tuple(f"copy-{number}" for number in numbers)
    order = KeepCopies(vm=NAME, series=SERIES, revision=100, pools=("default",), keep=keep)
    await finished(keeper.keep, order)


async def store_standby(directory: Path) -> None:
    """Make four copies, merge the first two, and copy the pool's files to ``directory``."""
    with libvirt_process(None) as process:
        pool_directory(process).mkdir()
        async with standby_node(process) as (node, keeper):
            await start(node)
            for number, blocks in enumerate(WRITES, 1):
                _write(node, blocks)
                assert await add_copy(node, keeper, number) == (number > 1)
            await node.driver.standbys.keep_checkpoints(NAME, (f"copy-{KEPT[-1]}",))
            await keep_copies(keeper, *KEPT)
            _write(node, WRITTEN_LAST)
            await node.driver.stop(NAME, 1)
            shutil.copytree(pool_directory(process), directory)


def _write(node: Node, blocks: dict[int, int]) -> None:
    for block, content in blocks.items():
        node.write(block, content)

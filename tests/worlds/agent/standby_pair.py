"""Gives the orders of a standby to the agents of two simulated nodes, as the leader does."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from msgspec.structs import replace

from agent.simulated.fabric import MigrationTimes, SimulatedFabric
from shared.journals.migration import MigrationStage
from shared.messages.protocol import Intent, MigrationOrder, MigrationRole
from shared.messages.standby_orders import (
    CaptureDisks,
    ConfirmCopy,
    EndCapture,
    KeepCopies,
    ReceiveCopy,
    StandbyJobState,
    StandbyOrder,
)
from shared.messages.vault import Stage
from shared.model import DiskSpec
from shared.parts.attachments import DiskState, PoolFile
from shared.records.standbys import StandbyDisk, copy_file
from tests.worlds.agent.agent_world import VM, Node
from tests.worlds.core.world import spec

SERIES = "standby-series-1"
SPEC = spec(disks=(DiskSpec(name="root", size_gib=1),))
DISKS = (StandbyDisk(name="root", pool="default", size_gib=1),)
ROOT, ROOT_1, ROOT_2 = "vm-1-root.qcow2", "vm-1-root+1.qcow2", "vm-1-root+2.qcow2"
STOPPED: dict[str, Any] = {"intent": Intent.STOP, "permitted": False}
LEAVING = MigrationOrder(
    operation="",
    role=MigrationRole.SOURCE,
    stage=MigrationStage.FINALIZE,
    generation=2,
    source_generation=2,
    boot_id="boot-1",
    peer="n1",
)
CAPTURE_S = 60.0


def file(name: str) -> PoolFile:
    return PoolFile(pool="default", name=name)


def own(copy: int) -> str:
    return copy_file(SERIES, "root", f"copy-{copy}")


def capture(copy: int, base: int = 0, **changes: Any) -> CaptureDisks:
    order = CaptureDisks(
        vm=VM,
        copy=f"copy-{copy}",
        domain_name=VM,
        generation=1,
        spec=SPEC,
        disks=DiskState(),
        peer="n2",
        base=f"copy-{base}" if base else "",
        based=("root",),
    )
    return replace(order, **changes)


def keep(*copies: int, revision: int = 1) -> KeepCopies:
    ids = tuple(f"copy-{each}" for each in copies)
    return KeepCopies(vm=VM, series=SERIES, revision=revision, pools=("default",), keep=ids)


def confirm(copy: int) -> ConfirmCopy:
    return ConfirmCopy(
        vm=VM, series=SERIES, revision=5, copy=f"copy-{copy}", disks=DISKS, pools=("default",)
    )


def receive(order: CaptureDisks, captured: StandbyJobState) -> ReceiveCopy:
    assert captured.offer is not None, captured
    return ReceiveCopy(
        vm=VM,
        series=SERIES,
        copy=order.copy,
        base=order.base,
        disks=DISKS,
        captured=captured.captured,
        peer="n1",
        offer=captured.offer,
    )


async def finish(node: Node, order: StandbyOrder) -> StandbyJobState:
    """Repeat an order as the leader does; each answer comes within a second."""
    for _ in range(200):
        async with asyncio.timeout(1.0):
            work = await node.standbys.execute(order)
        if work.stage in (Stage.DONE, Stage.FAILED):
            return work
        await asyncio.sleep(0.5)
    raise AssertionError(f"{order} does not end")


def detail(work: StandbyJobState) -> str:
    assert work.problem is not None, work
    return f"{work.problem.code}: {work.problem.detail}"


class Pair:
    """A VM runs on ``source``; ``standby`` keeps its copies."""

    def __init__(self) -> None:
        self.fabric = SimulatedFabric()
        self.source, self.standby = Node(self.fabric, "n1"), Node(self.fabric, "n2")

    def write(self, block: int, content: int) -> None:
        state = self.source.state
        state.storage.write(state.domains[VM].disks["vda"], block, content)

    def shows(self, name: str) -> dict[int, int]:
        assert self.standby.state.storage.is_whole(file(name))
        return self.standby.state.storage.read(file(name))

    async def transfer(self, copy: int, base: int = 0, **changes: Any) -> StandbyJobState:
        order = capture(copy, base, **changes)
        captured = await finish(self.source, order)
        assert (await finish(self.standby, receive(order, captured))).stage is Stage.DONE
        await finish(self.source, EndCapture(vm=VM, domain_name=VM, keep=(order.copy,)))
        return captured

    async def copies(self, count: int) -> None:
        """Make copies; the guest writes the blocks 0 and N before copy N."""
        for number in range(1, count + 1):
            self.write(0, number)
            self.write(number, number)
            await self.transfer(number, number - 1)

    async def begin_long_capture(self, **changes: Any) -> CaptureDisks:
        self.fabric.times = MigrationTimes(capture_s=CAPTURE_S)
        order = capture(1, **changes)
        await self.source.standbys.execute(order)
        assert VM in self.source.state.captures
        return order

    def check_nothing_is_left(self, *files: str) -> None:
        assert not self.source.state.captures
        assert self.source.state.storage.volumes("default") == files


def content_of(copy: int) -> dict[int, int]:
    return {0: copy} | {number: number for number in range(1, copy + 1)}


@asynccontextmanager
async def running() -> AsyncIterator[Pair]:
    made = Pair()
    await made.source.start_agent()
    await made.standby.start_agent()
    await made.source.wants(spec=SPEC)
    try:
        yield made
    finally:
        await made.source.stop_agent()
        await made.standby.stop_agent()

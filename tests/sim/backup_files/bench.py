"""Three nodes, and a VM with four backups whose files a user reads."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from msgspec.structs import replace

from agent.simulated.file_helpers import BLOCKS_FILE, blocks_text
from controlplane.features.backup_files.commands import BROWSE, journal_of
from controlplane.services.schemas.requests import NewVm
from controlplane.services.schemas.views import OperationView
from controlplane.services.vm.vms import create_vm
from shared.model import BootSpec, Operation, Power, Vm, VmSpec
from shared.records.backups import BackupSeries
from tests.sim.bench import ADMIN
from tests.sim.components.node import SimNode
from tests.sim.components.process import adopt_by_context, never_mind
from tests.sim.kept_backups import COMMIT_LIMIT_S, PutRecords
from tests.sim.maintenance.bench import ONE, RollBench
from tests.sim.observers.events import SimEvent
from tests.sim.streams import follower, serve
from tests.sim.virtual_loop import run_virtual
from tests.sim.workloads.browsing.files import LARGE_FILE, download
from tests.sim.workloads.browsing.witness import HelperWitness
from tests.worlds.core.archived import TARGET, VAULT, archive


class FilesBench(RollBench):
    """``backups`` are those of the VM "web" on the first node; each has its position in block 1."""

    def __init__(self, **settings: Any) -> None:
        super().__init__(backups=True, **settings)
        self.witness = HelperWitness(self.cluster, self.judge.replay)
        self.vault = self.cluster.vaults.reached(VAULT.address)
        self.backups: list[str] = []

    def observe(self, event: SimEvent) -> None:
        super().observe(event)
        for fault in self.witness.faults(event):
            super().observe(fault)

    async def begin(self) -> None:
        await self.cluster.start()
        await self.cluster.until_ready()
        await self.create_on(ONE, "web", ("default",), Power.RUNNING)
        await self.back_up(self.vm("web"))

    async def back_up(self, vm: Vm) -> BackupSeries:
        context, leading = self.cluster.context(), self.cluster.leading()
        assert leading is not None
        self.backups = sorted(context.new_id("backup") for _ in range(4))
        each = [
            archive(self.cluster.vaults, vm, backup, {"d0": {1: number}})
            for number, backup in enumerate(self.backups)
        ]
        series = replace(each[0], backups=tuple(one.backups[0] for one in each))
        await leading.leader.apply(PutRecords((VAULT, TARGET, series)), COMMIT_LIMIT_S)
        return series

    async def call(self, use_case: Callable[..., Awaitable[Any]], *arguments: Any) -> Any:
        return await use_case(self.cluster.context(), ADMIN, *arguments)

    async def create(self, name: str, memory_mib: int, **spec: Any) -> OperationView:
        boot = BootSpec(kernel="tiny-kernel")
        new = NewVm(name=name, spec=VmSpec(vcpus=1, memory_mib=memory_mib, boot=boot, **spec))
        return await self.call(create_vm, new)

    async def read(self, number: int = 0) -> None:
        """Download a file that is in no other backup, and repeat the request as a client does."""
        backup, path = self.backups[number], f"/d0/2/{BLOCKS_FILE}"
        content = await self.client._patiently(
            lambda context, who: download(backup, path, context, who), repeatable=True
        )
        assert content == blocks_text({1: number})

    async def keep_busy(self, number: int = 0) -> asyncio.Task[bytes]:
        """Return a download that waits two minutes for its first data."""
        await self.read(number)
        fabric, backup = self.cluster.fabric, self.backups[number]
        times, fabric.times = fabric.times, replace(fabric.times, fetch_s=2400.0)
        path = f"/d0/2/{LARGE_FILE}"
        reading = serve(follower(self.cluster), lambda at: download(backup, path, at, ADMIN))
        reading.add_done_callback(never_mind)
        await asyncio.sleep(2)
        fabric.times = times
        assert not reading.done()
        return reading

    def helpers(self) -> dict[int, Operation]:
        """Return the open operations of helpers, by their backup's position."""
        operations = (op for op in self.judge.replay.operations.values() if op.kind == BROWSE)
        return {self.backups.index(operation.target): operation for operation in operations}

    def host(self, number: int = 0) -> SimNode:
        return self.cluster.nodes[self.judge.replay.names[journal_of(self.helpers()[number]).node]]

    async def leaves_nothing(self, limit_s: float = 60) -> None:
        await self.until(lambda: not (self.helpers() or any(self.witness.complaints())), limit_s, 1)
        assert not self.cluster.fabric.exports


Story = Callable[[FilesBench], Awaitable[None]]


def play(story: Story, **settings: Any) -> None:
    """Raises the first Violation, also if the story has failed after it."""

    async def main() -> None:
        bench = FilesBench(**settings)
        try:
            await bench.begin()
            await story(bench)
        finally:
            for terminal in bench.terminals:
                await terminal.kill()
            await bench.cluster.stop()
            if bench.violations:
                raise bench.violations[0]

    run_virtual(main(), adopt_by_context)

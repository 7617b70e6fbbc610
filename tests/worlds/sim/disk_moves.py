"""Shares the fixtures of ``tests/sim/core/test_disk_moves.py``."""

from __future__ import annotations

from controlplane.commands.transaction import Author
from controlplane.commands.vm.disks import AttachVolume, DetachVolume
from controlplane.commands.vm.snapshots import RevertVm, TakeSnapshot
from controlplane.services.operation_starts import start_operation
from controlplane.services.schemas.plan_views import PlannedVm
from controlplane.services.schemas.views import OperationView
from controlplane.services.vm.disk_moves import DiskMoveOrder, move_disk, plan_disk_move
from controlplane.services.vm.vms import act_on_vm
from shared.derived.states import VmAction
from shared.model import DiskSpec, OperationState, Vm
from tests.sim.bench import ADMIN, Bench
from tests.sim.components.node import SimNode
from tests.sim.kept_backups import contents, write
from tests.worlds.sim.node_loss import node_of

NAME, LOCAL = "web-1", "default"
BY = Author("admin")
# A simulated file takes 100 s at this speed.
SLOW = 10
WRITTEN = {1: 10, 2: 20}


class Scene:
    """A VM whose guest has written to its disk ``root``."""

    def __init__(self, bench: Bench, vm_id: str) -> None:
        self.bench = bench
        self.vm_id = vm_id
        write(self.node, self.vm, WRITTEN)

    @property
    def vm(self) -> Vm:
        return self.bench.judge.replay.vms[self.vm_id]

    @property
    def node(self) -> SimNode:
        return node_of(self.bench)

    async def ask(self, pool: str, mib_per_s: int = 0, disk: str = "root") -> OperationView:
        order = DiskMoveOrder(pool=pool, mib_per_s=mib_per_s)
        return await move_disk(self.bench.cluster.context(), ADMIN, NAME, disk, order)

    async def plan(self, pool: str) -> PlannedVm:
        context, order = self.bench.cluster.context(), DiskMoveOrder(pool=pool, mib_per_s=SLOW)
        return (await plan_disk_move(context, ADMIN, NAME, "root", order)).vms[0]

    async def succeeds(self, operation: OperationView) -> None:
        ended = await self.bench.ended(operation, 600)
        assert ended.state is OperationState.SUCCEEDED, ended.error

    async def change(self, command: TakeSnapshot | RevertVm | AttachVolume | DetachVolume) -> None:
        await self.succeeds(await start_operation(self.bench.cluster.context(), command))

    async def act(self, action: VmAction) -> None:
        await self.succeeds(await act_on_vm(self.bench.cluster.context(), ADMIN, NAME, action))

    async def is_in(self, pool: str, blocks: dict[int, int] = WRITTEN) -> None:
        """Assert where the disk is once all is at rest, and what it has."""
        await self.bench.settled(600)
        assert (self.vm.spec.disks[0].pool, self.vm.disks.move) == (pool, None)
        assert contents(self.node, self.vm)["root"] == blocks


async def scene(bench: Bench, pool: str = LOCAL, size_gib: int = 1) -> Scene:
    disks = (DiskSpec(name="root", size_gib=size_gib, pool=pool),)
    return Scene(bench, await bench.start(disks=disks))

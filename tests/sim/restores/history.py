"""Changes the disks of two VMs and a volume at random, and tracks what the guests wrote."""

from __future__ import annotations

import asyncio
import itertools
import random
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

from controlplane.services.schemas.requests import GrowOrder, MigrateOrder, NewSnapshot
from controlplane.services.schemas.views import OperationView
from controlplane.services.vm.disk_moves import DiskMoveOrder, move_disk
from controlplane.services.vm.disks import delete_snapshot, grow_disk, revert_vm, take_snapshot
from controlplane.services.vm.migrations import migrate_vm
from controlplane.services.vm.vms import act_on_vm
from controlplane.services.vm.volumes import (
    AttachOrder,
    NewVolume,
    attach_volume,
    create_volume,
    detach_volume,
)
from shared.derived.states import VmAction
from shared.errors import Conflict
from shared.model import Power, Vm
from shared.records.volumes import Volume
from tests.sim.bench import ADMIN
from tests.sim.components.node import SHARED_POOL, SimNode
from tests.sim.disaster import Disaster
from tests.sim.kept_backups import contents, write
from tests.sim.standby_bench import StandbyBench

NAMES, VOLUME, POOLS = ("web-1", "web-2"), "data", ("default", SHARED_POOL)

Request = Callable[[], Awaitable[OperationView]]
# The content of block 1, by the name of a VM for its root disk, or of the volume.
Data = dict[str, int | None]


class History:
    """``steps`` says what was done; ``latest`` and ``snapshots`` have the data to expect."""

    def __init__(self, bench: StandbyBench, seed: int) -> None:
        self.bench, self.steps = bench, list[str]()
        self.latest: Data = {}
        self.snapshots: dict[str, Data] = {}
        self._random, self._numbers = random.Random(seed), itertools.count(1)

    def vm(self, name: str) -> Vm:
        return next(vm for vm in self.bench.replay.vms.values() if vm.name == name)

    def node(self, name: str) -> SimNode:
        return self.bench.cluster.nodes[self.bench.replay.names[self.vm(name).status.node or ""]]

    @property
    def volume(self) -> Volume:
        (volume,) = self.bench.replay.volumes.values()
        return volume

    @property
    def holder(self) -> str | None:
        """The VM that has the volume."""
        return next((name for name in NAMES if len(self.vm(name).spec.disks) > 1), None)

    def data(self, name: str) -> Data:
        found = contents(self.node(name), self.vm(name))
        return {disk if disk == VOLUME else name: blocks.get(1) for disk, blocks in found.items()}

    def request(self, use_case: Callable[..., Awaitable[OperationView]], *more: object) -> Request:
        return partial(use_case, self.bench.cluster.context(), ADMIN, *more)

    async def begin(self) -> None:
        cluster = self.bench.cluster
        await cluster.start()
        await cluster.until_ready()
        for name in NAMES:
            await self.bench.create_on(min(cluster.nodes), name, ("default",), Power.RUNNING)
        new = NewVolume(name=VOLUME, size_gib=1, pool=self._random.choice(POOLS))
        await create_volume(cluster.context(), ADMIN, new)
        await self.bench.succeeds(self.request(attach_volume, VOLUME, AttachOrder(vm=NAMES[0]))())
        self._write()

    async def play(self, *, reverts: bool) -> bytes:
        """Make some changes, and return a cluster backup from between them, or from amid one."""
        count = self._random.randint(2, 7)
        moment, backup = self._random.randrange(2 * count - 2), b""
        for step in range(count):
            if moment == 2 * step:
                backup = await self._back_up()
            operation = await self.change(reverts=reverts)
            if moment == 2 * step + 1:
                backup = await self._back_up()
            if operation is not None:
                self.steps.append((await self.bench.ended(operation)).state.value)
            for name in NAMES:
                for snapshot in self.vm(name).disks.snapshots:
                    self.snapshots.setdefault(snapshot.id, self.data(name))
            await asyncio.sleep(self._random.choice((1, 20)))  # with or without its merges
            self._write()
        return backup

    async def change(self, *, reverts: bool) -> OperationView | None:
        """Request one change; return None if it is refused."""
        name = self.holder or self._random.choice(NAMES)
        choices = self._choices(self.vm(name), reverts=reverts)
        (kind,) = self._random.choices(list(choices), [weight for weight, _ in choices.values()])
        self.steps.append(f"{kind} ({name})")
        with suppress(Conflict):
            return await choices[kind][1]()
        return None

    def _choices(self, vm: Vm, *, reverts: bool) -> dict[str, tuple[int, Request]]:
        of_vm = lambda use_case, *more: self.request(use_case, vm.name, *more)  # noqa: E731
        disk, is_stopped = self._random.choice(vm.spec.disks), vm.spec.power is Power.STOPPED
        action = VmAction.START if is_stopped else VmAction.STOP
        pool = POOLS[disk.pool == POOLS[0]]
        choices = {
            action.value: (3, of_vm(act_on_vm, action)),
            "migrate": (3, of_vm(migrate_vm, MigrateOrder())),
            "snapshot": (3, of_vm(take_snapshot, NewSnapshot(name=f"s{next(self._numbers)}"))),
            f"grow {disk.name}": (
                1,
                of_vm(grow_disk, disk.name, GrowOrder(size_gib=disk.size_gib + 1)),
            ),
            f"move {disk.name} to {pool}": (
                4,
                of_vm(move_disk, disk.name, DiskMoveOrder(pool=pool)),
            ),
        }
        snapshots = vm.disks.snapshots
        if self.holder is None:
            choices["attach"] = 12, self.request(attach_volume, VOLUME, AttachOrder(vm=vm.name))
        elif all(chain.disk != VOLUME for snapshot in snapshots for chain in snapshot.files):
            choices["detach"] = 6, self.request(detach_volume, VOLUME)
        if snapshots:
            name = self._random.choice(snapshots).name
            choices[f"delete {name}"] = 6, of_vm(delete_snapshot, name)
            if is_stopped and reverts:
                choices[f"revert to {name}"] = 6, of_vm(revert_vm, name)
        return choices

    async def _back_up(self) -> bytes:
        self.steps.append("BACKUP")
        return await Disaster(self.bench).back_up()

    def _write(self) -> None:
        for name in NAMES:
            if self.vm(name).spec.power is Power.RUNNING:
                write(self.node(name), self.vm(name), {1: next(self._numbers)})
            self.latest |= self.data(name)

"""Adds moves of disks to the load, and sees that their guests keep all that they have written.

This module has its own source of randomness: it draws nothing from that of other parts.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Iterator

from msgspec import Struct

from controlplane.services.vm.disk_moves import DiskMoveOrder, move_disk
from shared.derived.states import VmAction
from shared.derived.vm_properties import attempt_generation, disk_of_file
from shared.model import DEFAULT_TENANT, Vm
from shared.parts.disk_moves import DiskPivot
from tests.sim.client import Client, use
from tests.sim.cluster import SimCluster
from tests.sim.components.node import SHARED_POOL
from tests.sim.kept_backups import Blocks
from tests.sim.observers.events import Committed, LostWrites, SimEvent
from tests.sim.observers.replay import Replay

ASK_S = (10.0, 60.0)
# From the request to what disturbs it; a move at full speed takes about as long.
MEANWHILE_S = (0.0, 5.0)
# A simulated file takes 20 s at the second one.
MIB_PER_S = (0, 50)


class _Seen(Struct):
    """What a guest had on a disk last; ``rewound`` is as in its record then."""

    rewound: int
    blocks: Blocks = {}


class MovedDisks:
    """Follows each disk from its move or pivot until it migrates, or gets earlier data on purpose.

    Later writes have higher contents.
    """

    def __init__(self, cluster: SimCluster, replay: Replay) -> None:
        self._cluster = cluster
        self._replay = replay
        self._seen: dict[tuple[str, str], _Seen] = {}

    def faults(self, event: SimEvent) -> Iterator[LostWrites]:
        """Yield what guests lack after an event, which the replay has taken."""
        if isinstance(event, LostWrites):
            return
        for _, _, record in event.records if isinstance(event, Committed) else ():
            if isinstance(record, Vm) and (change := record.disks.move or record.disks.pivot):
                name = change.new if isinstance(change, DiskPivot) else change.files[-1].copy
                self._seen.setdefault((record.id, disk_of_file(name)), _Seen(record.disks.rewound))
        for (vm_id, disk), seen in list(self._seen.items()):
            vm = self._replay.vms.get(vm_id)
            is_over = vm is None or vm.deleting or vm.status.migration is not None
            if vm is None or is_over or vm.disks.rewound != seen.rewound or self._replay.restoring:
                del self._seen[vm_id, disk]
            else:
                yield from map(LostWrites, self._lacks(vm, disk, seen))

    def _lacks(self, vm: Vm, disk: str, seen: _Seen) -> Iterator[str]:
        node = self._cluster.nodes.get(self._replay.names.get(vm.status.node or "", ""))
        domain = None if node is None else node.state.domains.get(vm.domain_name)
        if node is None or domain is None or not domain.is_active():
            return
        if domain.generation != attempt_generation(vm):
            return
        for file in domain.disks.values():
            if disk_of_file(file.name) != disk:
                continue
            now = node.state.storage.read(file)
            if not node.state.storage.is_whole(file):
                yield f"the guest of {vm.name} writes to {file.name}, which is not whole or gone"
            elif any(now.get(block, 0) < content for block, content in seen.blocks.items()):
                yield f"{file.name} lacks what the guest of {vm.name} has written"
            seen.blocks = now


class DiskMoves:
    def __init__(self, cluster: SimCluster, replay: Replay, seed: int) -> None:
        self._replay = replay
        self._rng = random.Random(f"moves of disks of {seed}")
        self.client = Client(cluster, replay, random.Random(self._rng.getrandbits(64)), "disk-")

    async def run(self, duration_s: float) -> None:
        loop = asyncio.get_running_loop()
        end_s = loop.time() + duration_s
        while loop.time() < end_s:
            await asyncio.sleep(self._rng.uniform(*ASK_S))
            vms = sorted(filter(_has_disks, self._replay.vms.values()), key=lambda vm: vm.id)
            if vms:
                vm = self._rng.choice(vms)
                await asyncio.gather(self._move(vm), self._meanwhile(vm.id))

    async def _move(self, vm: Vm) -> None:
        disk = self._rng.choice(vm.spec.disks)
        pool = "default" if disk.pool == SHARED_POOL else SHARED_POOL
        order = DiskMoveOrder(pool=pool, mib_per_s=self._rng.choice(MIB_PER_S))
        await self.client.request("move disk", use(move_disk, vm.id, disk.name, order))

    async def _meanwhile(self, vm_id: str) -> None:
        """Start or stop the VM, or cancel the move."""
        await asyncio.sleep(self._rng.uniform(*MEANWHILE_S))
        draw, vm = self._rng.random(), self._replay.vms.get(vm_id)
        if draw < 0.2 and vm is not None and vm.disks.move is not None:
            await self.client.cancel(vm.disks.move.operation)
        elif draw < 0.6:
            await self.client.act(vm_id, self._rng.choice((VmAction.START, VmAction.STOP)))


def _has_disks(vm: Vm) -> bool:
    return vm.tenant == DEFAULT_TENANT and not vm.deleting and bool(vm.spec.disks)

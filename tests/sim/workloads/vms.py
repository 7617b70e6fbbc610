"""The simulated load: users' operations through the services, and surprises from guests.

``Client`` is how they ask. Some of them only look, at any replica, and never want to see less than
they have seen.
"""

from __future__ import annotations

import asyncio
import random

from controlplane.commands.vm.migration_requests import MOVABLE_PHASES
from controlplane.scheduler.moves import loss_blocker
from shared.derived.states import VmAction, vm_phase
from shared.derived.vm_properties import is_deleted
from shared.model import (
    DEFAULT_TENANT,
    BootSpec,
    DiskSpec,
    ObservedPower,
    OperationState,
    Power,
    Vm,
    VmSpec,
)
from shared.parts.hardware import HardwareSpec
from shared.parts.node_power import ended_boot
from shared.parts.spec_parts import HaSpec, MigrationSpec
from tests.sim.client import Client
from tests.sim.cluster import SimCluster
from tests.sim.components.images import from_image
from tests.sim.components.node import SHARED_POOL
from tests.sim.observers.replay import Replay

CLIENTS = 4
# More VMs than this would not fit on the nodes, and creates would wait for ever.
VMS_MAX = 8
NODES_MAX = 6
# No node has room for two such VMs.
CROWDING_MIB = 2560
# How long a node that has left stays away.
AWAY_S = (10.0, 90.0)
# How many disks begin with an image, where there is one.
FROM_IMAGE_SHARE = 0.4
# Time between two reads.
POLL_S = (2.0, 20.0)
# VMs get these in turn, without a random draw.
START_ORDER = (
    HaSpec(),
    HaSpec(priority=900, start_delay_s=10),
    HaSpec(priority=500, start_delay_s=5),
)

_ACTIONS: tuple[VmAction, ...] = (
    VmAction.START,
    VmAction.START,
    VmAction.STOP,
    VmAction.SHUTDOWN,
    VmAction.REBOOT,
    VmAction.RESET,
    VmAction.PAUSE,
    VmAction.RESUME,
    VmAction.RESUME,
)


class Workload:
    """``operations`` operations of several clients, spread over ``duration_s``.

    ``is_new``: the cluster has an image, and knows all that the present release does.
    """

    def __init__(
        self,
        cluster: SimCluster,
        replay: Replay,
        rng: random.Random,
        *,
        operations: int,
        duration_s: float,
        moves: bool = False,
        crowded: bool = False,
    ) -> None:
        self._moves = moves
        self._crowded = crowded
        self._cluster = cluster
        self._replay = replay
        self._rng = rng
        self._operations = operations
        self._duration_s = duration_s
        self._made = 0
        self.is_new = False
        self.has_start_order = False
        self.hardware = HardwareSpec()
        self.vms_max = VMS_MAX
        self.client = Client(cluster, replay, random.Random(rng.getrandbits(64)))

    async def run(self) -> None:
        looking = asyncio.ensure_future(self._look())
        try:
            async with asyncio.TaskGroup() as clients:
                for _ in range(CLIENTS):
                    clients.create_task(self._use(self._operations // CLIENTS))
        finally:
            looking.cancel()

    async def _look(self) -> None:
        while True:
            await asyncio.sleep(self._rng.uniform(*POLL_S))
            await self.client.look()

    async def delete_what_does_not_fit(self) -> None:
        """As a user would in the end: VMs that wait for room are given up."""
        for vm in self._own_vms():
            waits = any(c.type == "Placed" and not c.status for c in vm.status.conditions)
            if not waits or vm.deleting or self._waits_for_its_node(vm):
                continue
            if (claim := vm.status.backup) is not None and claim.restores:
                await self.client.cancel(claim.operation)  # It refuses the deletion.
            else:
                await self.client.delete(vm.id)

    def _own_vms(self) -> list[Vm]:
        return [vm for vm in self._replay.vms.values() if vm.tenant == DEFAULT_TENANT]

    def _waits_for_its_node(self, vm: Vm) -> bool:
        node = self._replay.nodes.get(vm.status.node or "")
        is_off = node is not None and ended_boot(node.boot_id) is not None
        return node is not None and is_off and bool(loss_blocker(vm, node))

    async def _use(self, operations: int) -> None:
        pause_s = 2 * self._duration_s / operations
        for _ in range(operations):
            await asyncio.sleep(self._rng.uniform(0, pause_s))
            await self._one()

    async def _one(self) -> None:
        vms = sorted(vm.id for vm in self._own_vms() if not is_deleted(vm))
        draw = self._rng.random()
        if not vms or (draw < 0.4 and len(vms) < self.vms_max):
            self._made += 1
            await self.client.create(f"vm-{self._made}", self._spec())
        elif self._moves:
            await self.client.migrate(self._rng.choice(vms))
        elif self._crowded:
            action = self._rng.choice((VmAction.START, VmAction.STOP))
            await self.client.act(self._rng.choice(vms), action)
        elif draw < 0.5:
            await self.client.delete(self._rng.choice(vms))
        elif draw < 0.58:
            self._surprise()
        elif draw < 0.78:
            await self.client.migrate(self._rng.choice(vms))
        elif draw < 0.83:
            await self.drain_one()
        elif draw < 0.85:
            await self._leave()
        elif draw < 0.87:
            self._join()
        elif draw < 0.90:
            await self._cancel()
        elif draw < 0.95 and self.is_new:
            await self._use_snapshots(self._replay.vms[self._rng.choice(vms)])
        else:
            await self.client.act(self._rng.choice(vms), self._rng.choice(_ACTIONS))

    async def migrate_one(self) -> None:
        """Move a VM that runs, if there is one."""
        running = [vm.id for vm in self._own_vms() if vm_phase(vm) in MOVABLE_PHASES]
        if running:
            await self.client.migrate(self._rng.choice(sorted(running)))

    async def drain_one(self) -> None:
        """Drain a node, and open it again some time later, however the drain went."""
        node_name = self._rng.choice(list(self._cluster.nodes))
        await self.client.drain(node_name)
        await self.client.uncordon(node_name)

    def _join(self) -> None:
        """A new node joins."""
        if len(self._cluster.nodes) < NODES_MAX:
            self._cluster.add_node().start_agent()

    async def _leave(self) -> None:
        """A node is emptied, goes away, and comes back."""
        node = self._cluster.nodes[self._rng.choice(list(self._cluster.nodes))]
        if await self.client.drain(node.name) == OperationState.SUCCEEDED and node.powered:
            await node.stop_agent()
            await asyncio.sleep(self._rng.uniform(*AWAY_S))
            if node.powered and node.process is None:
                node.start_agent()
        await self.client.uncordon(node.name)

    async def _cancel(self) -> None:
        sagas = [op.id for op in self._replay.operations.values() if op.saga is not None]
        if sagas:
            await self.client.cancel(self._rng.choice(sorted(sagas)))

    async def _use_snapshots(self, vm: Vm) -> None:
        """Take one and move with it, delete one, or go back to one, which is done at rest."""
        known = [snapshot.id for snapshot in vm.disks.snapshots]
        draw = self._rng.random()
        if not known or draw < 0.5:
            self._made += 1
            await self.client.take_snapshot(vm.id, f"snapshot-{self._made}")
            await self.client.migrate(vm.id)
        elif draw < 0.8:
            await self.client.delete_snapshot(vm.id, self._rng.choice(known))
        else:
            await self.client.act(vm.id, VmAction.STOP)
            await self.client.revert(vm.id, self._rng.choice(known))
            await self.client.act(vm.id, VmAction.START)

    def _spec(self) -> VmSpec:
        pools = self._rng.choice(((), ("default",), (SHARED_POOL,), ("default", SHARED_POOL)))
        disks = tuple(self._disk(f"d{i}", pool) for i, pool in enumerate(pools))
        strict = self._rng.random() < 0.3
        ends = self._rng.choice(("", "", "", "nova.exit=poweroff@20", "nova.exit=reboot@5"))
        return VmSpec(
            vcpus=self._rng.choice((1, 2)),
            memory_mib=CROWDING_MIB if self._crowded else self._rng.choice((512, 1024, 2048)),
            boot=BootSpec(kernel="tiny-kernel", initrd="tiny-initrd", cmdline=ends),
            disks=disks,
            hardware=self.hardware,
            ha=START_ORDER[self._made % len(START_ORDER)] if self.has_start_order else HaSpec(),
            migration=MigrationSpec(strict=strict),
            power=self._rng.choice((Power.RUNNING,) * 8 + (Power.PAUSED,)),
        )

    def _disk(self, name: str, pool: str) -> DiskSpec:
        if self.is_new and self._rng.random() < FROM_IMAGE_SHARE:
            return from_image(name, pool, copy=self._rng.random() < 0.5)
        return DiskSpec(name=name, size_gib=1, pool=pool)

    def _surprise(self) -> None:
        """A guest ends by itself, somewhere; one that stands still can only crash."""
        active = [
            (node, name, domain.power is ObservedPower.RUNNING)
            for node in self._cluster.nodes.values()
            for name, domain in sorted(node.state.domains.items())
            if domain.is_active()
        ]
        if not active:
            return
        node, name, runs = self._rng.choice(active)
        crashes = self._rng.random() < 0.5 or not runs
        self._cluster.trace.note(f"guest {name} {'crashes' if crashes else 'powers off'}")
        (node.state.guest_crashes if crashes else node.state.guest_powers_off)(name)

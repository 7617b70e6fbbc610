"""Adds rebalancing to the load: an uneven and nearly full cluster, and people who ask for runs.

While a run is open they disturb it: they cancel it, take its VMs away, close its nodes, and fill
the queue. This module has its own source of randomness: it draws nothing from that of other parts.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable
from typing import Any

from controlplane.commands.cluster.settings import SettingsPatch
from controlplane.commands.vm.vm_patch import SpecPatch, VmPatch
from controlplane.features.rebalance.schemas import NewRebalance
from controlplane.features.rebalance.services import rebalance
from controlplane.services.cluster.settings import change_settings
from controlplane.services.context import Context, Principal
from controlplane.services.schemas.requests import MigrateOrder
from controlplane.services.vm.migrations import migrate_vm
from controlplane.services.vm.vms import change_vm
from shared.derived.states import VmAction
from shared.journals.rebalancing import MoveState, PlannedMove, RebalanceJournal
from shared.model import DEFAULT_TENANT, BootSpec, DiskSpec, Operation, Vm, VmSpec
from shared.parts.cluster.rebalance_settings import RebalanceMode, RebalancePatch
from shared.parts.cluster.settings import MigrationSlotsPatch
from shared.parts.spec_parts import PlacementSpec
from shared.records.spec_patch import MigrationPatch
from tests.sim.client import Client, served, use
from tests.sim.cluster import SimCluster
from tests.sim.components.node import SHARED_POOL
from tests.sim.faults.processes import start_agent, start_replica
from tests.sim.faults.scene import Scene
from tests.sim.observers.replay import Replay

# With the VMs of other users the nodes are nearly full.
VMS_MAX = 18
FIRST_VMS = 16
SIZES_MIB = (256, 256, 384, 512, 512, 768, 1024, 1792)
# A node has room for a large VM and two small ones.
SMALL_MIB, LARGE_MIB = 256, 2816
LABEL = {"zone": "a"}
LABELLED_SHARE = 0.25
AUTO_SHARE = 0.4
ONE_SLOT_SHARE = 0.5
# The first VMs are so old that they no longer rest.
AGE_S = 2 * 86_400.0
ASK_S = (2.0, 20.0)
# From the plan to what disturbs it; a move takes about as long.
MEANWHILE_S = (0.0, 3.0)
PLANNED_LIMIT_S = 10.0
CLOSED_S = (1.0, 20.0)


class Rebalances:
    def __init__(self, cluster: SimCluster, replay: Replay, seed: int) -> None:
        self._cluster = cluster
        self._replay = replay
        self._rng = random.Random(f"rebalances of {seed}")
        self._scene = Scene(cluster, replay, self._rng)
        self._made = 0
        self.happened = self._scene.happened
        self.client = Client(cluster, replay, random.Random(self._rng.getrandbits(64)), "balance-")
        for node in cluster.nodes.values():
            node.labels = LABEL
        self._set_dates(-AGE_S)

    async def begin(self) -> None:
        """Put the first VMs on three nodes, and let two days pass."""
        await self._scene.until(self._all_have_joined, 60.0)
        others = list(self._cluster.nodes)[3:]
        await asyncio.gather(*map(self.client.cordon, others))
        await asyncio.gather(*(self._create() for _ in range(FIRST_VMS)))
        await asyncio.gather(*map(self.client.uncordon, others))
        await self.delete_waiting()
        self._set_dates(0.0)

    async def run(self, duration_s: float) -> None:
        loop = asyncio.get_running_loop()
        end_s = loop.time() + duration_s
        is_auto, slots = self._rng.random() < AUTO_SHARE, self._rng.random() < ONE_SLOT_SHARE
        if slots:
            await self._set(migrations=MigrationSlotsPatch(out_of_node=1, into_node=1))
        # Before a node is lost: once the load is even, no node has room for a large VM.
        await self._ask(NewRebalance(copy_disks=True))
        await self._make_room()
        while loop.time() < end_s:
            cluster = self._replay.rebalances.cluster
            if is_auto and cluster is not None and cluster.rebalance.mode is not RebalanceMode.AUTO:
                await self._set(rebalance=RebalancePatch(mode=RebalanceMode.AUTO, at=("00:00",)))
            await self._scene.last(*ASK_S)
            ask = self._rng.choice((self._even_out, self._even_out, self._repair, self._make_room))
            await asyncio.gather(ask(), self._disturb(), self._disturb())
        for run in self._replay.rebalances.runs.values():
            self.client.outcomes.update(f"planned move {move.state.value}" for move in run.moves)

    async def delete_waiting(self) -> None:
        """Give up the VMs that have found no node."""
        await asyncio.gather(*(self.client.delete(v.id) for v in self._vms() if not v.status.node))

    async def _even_out(self) -> None:
        """Make the cluster uneven, by new VMs or by emptying a node, and ask for a run."""
        if len(self._vms()) < VMS_MAX and self._rng.random() < 0.5:
            await asyncio.gather(self._create(), self._create())
        else:
            await self._drain(self._scene.node().name)
        await self._ask(NewRebalance(copy_disks=self._rng.random() < 0.4))

    async def _repair(self) -> None:
        """Give a node the label or take it away, which its agent reads when it starts."""
        node = self._scene.node()
        has_others = sum(bool(each.labels) for each in self._cluster.nodes.values()) > 2
        node.labels = {} if node.labels and has_others else LABEL
        node.crash_agent()
        start_agent(node)
        await self._scene.last(1.0, 5.0)
        await self._ask(NewRebalance(rules_only=self._rng.random() < 0.7))

    async def _make_room(self) -> None:
        """Ask for room for a VM that fits nowhere, while small ones come that would fit into it."""
        name = self._new_name()
        spec = VmSpec(vcpus=1, memory_mib=LARGE_MIB, boot=BootSpec(kernel="tiny-kernel"))
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self.client.create(name, spec))
            await self._scene.last(1.0, 3.0)
            tasks.create_task(self._ask(NewRebalance(for_vm=name, copy_disks=True)))
            if await self._scene.until(lambda: bool(self.open_moves()), PLANNED_LIMIT_S):
                for _ in range(3):
                    tasks.create_task(self._create(SMALL_MIB))
                    await self._scene.last(*MEANWHILE_S)
        large = [vm for vm in self._vms() if vm.name == name]
        await asyncio.gather(*(self.client.delete(vm.id) for vm in large))

    async def _disturb(self) -> None:
        """Do something to a move of the next run that has any."""
        if not await self._scene.until(lambda: bool(self.open_moves()), 2 * PLANNED_LIMIT_S):
            return
        await self._scene.last(0.0, self._rng.choice(MEANWHILE_S))
        moves = self.open_moves()
        if not moves:
            return
        run, move = self._rng.choice(moves[len(moves) // 2 :])
        source, destination = (self._replay.names[n] for n in (move.source, move.destination))
        ways: tuple[Callable[[], Awaitable[object]], ...] = (
            lambda: self.client.cancel(run.id),
            lambda: self.client.act(move.vm, VmAction.STOP),
            lambda: self.client.delete(move.vm),
            lambda: self.client.migrate(move.vm),
            lambda: self._opt_out(move.vm),
            lambda: self._close(self._rng.choice((source, destination))),
            lambda: self._drain(source),
            lambda: self._crowd_queue(move),
            lambda: self._crowd_queue(move),
            self._kill_leader,
            self._kill_leader,
        )
        await self._rng.choice(ways)()

    async def _crowd_queue(self, move: PlannedMove) -> None:
        """Send several VMs the same way as a planned move."""
        order = MigrateOrder(destination=move.destination)
        there = [vm.id for vm in self._vms() if vm.status.node == move.source][:3]
        works = (use(migrate_vm, vm_id, order) for vm_id in there)
        await asyncio.gather(*(self.client.request("migrate", work) for work in works))

    async def _kill_leader(self) -> None:
        if self._replay.leader is not None:
            replica = self._cluster.replicas[self._replay.leader.replica]
            replica.crash()
            await self._scene.last(0.2, 5.0)
            start_replica(replica)

    async def _close(self, node_name: str) -> None:
        await self.client.cordon(node_name)
        await self._scene.last(*CLOSED_S)
        await self.client.uncordon(node_name)

    async def _drain(self, node_name: str) -> None:
        """Empty a node as far as there is room, and open it again."""
        await self.client.drain(node_name)
        for operation in list(self._replay.operations.values()):
            if self._replay.names.get(operation.target) == node_name and operation.by == "user":
                await self.client.cancel(operation.id)
        await self.client.uncordon(node_name)

    async def _opt_out(self, vm_id: str) -> None:
        patch = VmPatch(spec=SpecPatch(migration=MigrationPatch(rebalance=False)))
        await self._change("opt out", change_vm, vm_id, patch)

    async def _set(self, **parts: Any) -> None:
        await self._change("change settings", change_settings, SettingsPatch(**parts))

    async def _change(
        self, verb: str, use_case: Callable[..., Awaitable[object]], *arguments: object
    ) -> None:
        async def change(context: Context, who: Principal) -> None:
            await served(use_case, context, who, *arguments)

        await self.client.attempt(verb, change)

    async def _ask(self, new: NewRebalance) -> None:
        await self.client.request("rebalance", use(rebalance, new))

    async def _create(self, memory_mib: int = 0) -> None:
        pools = self._rng.choice(((), (), (SHARED_POOL,), (SHARED_POOL,), ("default",)))
        is_labelled = not memory_mib and self._rng.random() < LABELLED_SHARE
        spec = VmSpec(
            vcpus=1,
            memory_mib=memory_mib or self._rng.choice(SIZES_MIB),
            boot=BootSpec(kernel="tiny-kernel"),
            disks=tuple(DiskSpec(name="d0", size_gib=1, pool=pool) for pool in pools),
            placement=PlacementSpec(node_labels=LABEL if is_labelled else {}),
        )
        await self.client.create(self._new_name(), spec)

    def _new_name(self) -> str:
        self._made += 1
        return f"spread-{self._made}"

    def _vms(self) -> list[Vm]:
        vms = self._replay.vms.values()
        return [vm for vm in vms if vm.tenant == DEFAULT_TENANT and not vm.deleting]

    def open_moves(self) -> list[tuple[Operation, PlannedMove]]:
        """Return the moves that wait or are under way, each with its run."""
        return [
            (operation, move)
            for operation in self._replay.operations.values()
            if isinstance(operation.saga, RebalanceJournal)
            for move in operation.saga.moves
            if move.state in (MoveState.WAITING, MoveState.MOVING)
        ]

    def _all_have_joined(self) -> bool:
        nodes = self._replay.nodes.values()
        return sum(node.unreachable_since is None for node in nodes) == len(self._cluster.nodes)

    def _set_dates(self, off_s: float) -> None:
        for host in (*self._cluster.replicas, *self._cluster.nodes):
            self._cluster.host_clock(host).date_off_s = off_s

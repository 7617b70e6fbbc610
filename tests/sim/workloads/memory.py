"""Adds snapshots with memory to the load: guests resume from them, and crash soon afterwards.

This module has its own source of randomness: it draws nothing from that of other parts.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter

from agent.simulated.guest import SimulatedDomain
from controlplane.services.schemas.requests import NewSnapshot, RevertOrder
from controlplane.services.vm.disks import revert_vm, take_snapshot
from shared.derived.states import VmAction
from shared.model import DEFAULT_TENANT, ObservedPower, Vm
from tests.sim.client import Client, use
from tests.sim.cluster import SimCluster
from tests.sim.components.node import SimNode
from tests.sim.observers.replay import Replay

ASK_S = (5.0, 30.0)
# A guest that needs a longer pause than this never converges by itself.
_BUSY_PAUSE_MS = 10_000


class MemorySnapshots:
    def __init__(
        self, cluster: SimCluster, replay: Replay, seed: int, outcomes: Counter[str]
    ) -> None:
        self._cluster = cluster
        self._replay = replay
        self._rng = random.Random(f"memory of {seed}")
        self._client = Client(cluster, replay, random.Random(self._rng.getrandbits(64)), "memory-")
        self._client.outcomes = outcomes

    async def run(self, duration_s: float) -> None:
        loop = asyncio.get_running_loop()
        end_s = loop.time() + duration_s
        while loop.time() < end_s:
            await asyncio.sleep(self._rng.uniform(*ASK_S))
            if vms := sorted(vm.id for vm in self._replay.vms.values() if _can_be_saved(vm)):
                await self._use(self._rng.choice(vms))

    async def _use(self, vm_id: str) -> None:
        if not self._snapshots(vm_id):
            await self._take(vm_id)
        if not (known := self._snapshots(vm_id)):
            return
        draw, order = self._rng.random(), RevertOrder(restart=True, memory=self._rng.random() < 0.9)
        if draw < 0.15:
            await self._client.delete_snapshot(vm_id, known[0])
            return
        if draw < 0.4:
            await self._client.migrate(vm_id)
        await self._client.request("resume", use(revert_vm, vm_id, known[-1], order))
        await asyncio.sleep(self._rng.uniform(0.0, 5.0))
        for node, domain in self._guests(vm_id) if self._rng.random() < 0.5 else ():
            node.state.guest_crashes(domain.name)

    async def _take(self, vm_id: str) -> None:
        busy = [domain for _, domain in self._guests(vm_id)] if self._rng.random() < 0.2 else []
        before = [domain.needs_pause_ms for domain in busy]
        for domain in busy:
            domain.needs_pause_ms = _BUSY_PAUSE_MS
        new = NewSnapshot(name=f"running-{self._rng.getrandbits(24)}", memory=True)
        requests = [self._client.request("save memory", use(take_snapshot, vm_id, new))]
        if self._rng.random() < 0.15:
            requests.append(self._client.act(vm_id, VmAction.STOP))
        await asyncio.gather(*requests)
        for domain, needs_pause_ms in zip(busy, before, strict=True):
            domain.needs_pause_ms = needs_pause_ms

    def _snapshots(self, vm_id: str) -> list[str]:
        vm = self._replay.vms.get(vm_id)
        return [] if vm is None else [saved.id for saved in vm.disks.snapshots if saved.memory]

    def _guests(self, vm_id: str) -> list[tuple[SimNode, SimulatedDomain]]:
        found = ((node, node.state.domains.get(vm_id)) for node in self._cluster.nodes.values())
        return [(node, domain) for node, domain in found if domain and domain.executes]


def _can_be_saved(vm: Vm) -> bool:
    is_own = vm.tenant == DEFAULT_TENANT and not vm.deleting
    return is_own and bool(vm.spec.disks) and vm.status.power_seen is ObservedPower.RUNNING

"""Adds reverts with a restart to the load, and other requests in the middle of them.

This module has its own source of randomness: it draws nothing from that of other parts.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter

from controlplane.services.schemas.requests import RevertOrder
from controlplane.services.vm.disks import revert_vm
from shared.derived.states import VmAction
from shared.derived.vm_properties import is_held_for_revert, may_have_run
from shared.model import DEFAULT_TENANT, Vm
from tests.sim.client import Client, use
from tests.sim.cluster import SimCluster
from tests.sim.observers.replay import Replay

ASK_S = (15.0, 60.0)
# From the request to what disturbs it; an undisturbed revert takes about as long.
MEANWHILE_S = (0.0, 2.0)


class Reverts:
    def __init__(
        self, cluster: SimCluster, replay: Replay, seed: int, outcomes: Counter[str]
    ) -> None:
        self._replay = replay
        self._rng = random.Random(f"reverts of {seed}")
        self._client = Client(cluster, replay, random.Random(self._rng.getrandbits(64)), "revert-")
        self._client.outcomes = outcomes

    async def run(self, duration_s: float) -> None:
        loop = asyncio.get_running_loop()
        end_s = loop.time() + duration_s
        while loop.time() < end_s:
            await asyncio.sleep(self._rng.uniform(*ASK_S))
            if vms := sorted(vm.id for vm in self._replay.vms.values() if _has_data(vm)):
                await self._use(self._rng.choice(vms))

    async def _use(self, vm_id: str) -> None:
        if not self._snapshots(vm_id):
            await self._client.take_snapshot(vm_id, "before-upgrade")
        if known := self._snapshots(vm_id):
            work = use(revert_vm, vm_id, self._rng.choice(known), RevertOrder(restart=True))
            request = self._client.request("revert and restart", work)
            await asyncio.gather(request, self._meanwhile(vm_id))

    def _snapshots(self, vm_id: str) -> list[str]:
        vm = self._replay.vms.get(vm_id)
        return [] if vm is None else [s.id for s in vm.disks.snapshots if not s.temporary]

    async def _meanwhile(self, vm_id: str) -> None:
        await asyncio.sleep(self._rng.uniform(*MEANWHILE_S))
        draw, vm = self._rng.random(), self._replay.vms.get(vm_id)
        if draw < 0.2 and vm is not None and vm.status.backup and is_held_for_revert(vm):
            await self._client.cancel(vm.status.backup.operation)
        elif draw < 0.5:
            await self._client.act(vm_id, self._rng.choice((VmAction.START, VmAction.STOP)))


def _has_data(vm: Vm) -> bool:
    is_own = vm.tenant == DEFAULT_TENANT and not vm.deleting
    return is_own and bool(vm.spec.disks) and may_have_run(vm)

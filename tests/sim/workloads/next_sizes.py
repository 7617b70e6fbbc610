"""Has users give running VMs a size for their next start, and their guests reboot by themselves.

This module has its own source of randomness: it draws nothing from that of other parts.
"""

from __future__ import annotations

import asyncio
import random

from controlplane.commands.vm.next_size import NextSizePatch
from controlplane.commands.vm.vm_patch import VmPatch
from controlplane.services.context import Context, Principal
from controlplane.services.vm.vms import change_vm
from shared.derived.states import vm_phase
from shared.model import DEFAULT_TENANT, ObservedPower, Vm, VmPhase
from tests.sim.client import Client, served
from tests.sim.cluster import SimCluster
from tests.sim.observers.replay import Replay

PAUSE_S = (10.0, 80.0)
# From the change until the guest reboots: before its agent has heard of it, or amid other trouble.
REBOOT_S = ((0.0, 0.1), (0.5, 5.0), (5.0, 60.0))
TAKEN_BACK_SHARE = 0.15
MEMORY_MIB = (512, 768, 1024, 2048)


class NextSizes:
    def __init__(self, cluster: SimCluster, replay: Replay, seed: int) -> None:
        self._cluster = cluster
        self._replay = replay
        self._rng = random.Random(f"next sizes of {seed}")
        self.client = Client(cluster, replay, self._rng, "size-")

    async def run(self, duration_s: float) -> None:
        loop = asyncio.get_running_loop()
        end_s = loop.time() + duration_s
        async with asyncio.TaskGroup() as under_way:
            while loop.time() + (pause_s := self._rng.uniform(*PAUSE_S)) < end_s:
                await asyncio.sleep(pause_s)
                if vms := sorted(vm.id for vm in self._replay.vms.values() if _is_eligible(vm)):
                    under_way.create_task(self._one(self._rng.choice(vms)))

    async def _one(self, vm_id: str) -> None:
        vcpus, memory_mib = self._rng.choice((1, 2)), self._rng.choice(MEMORY_MIB)
        await self._change(vm_id, NextSizePatch(vcpus=vcpus, memory_mib=memory_mib))
        if self._rng.random() < TAKEN_BACK_SHARE:
            await self._change(vm_id, None)
        await asyncio.sleep(self._rng.uniform(*self._rng.choice(REBOOT_S)))
        for node in self._cluster.nodes.values():
            domain = node.state.domains.get(vm_id)
            if node.powered and domain is not None and domain.power is ObservedPower.RUNNING:
                how = "armed" if domain.armed else "as it was"
                self._cluster.trace.note(f"guest {vm_id} reboots {how}")
                self.client.outcomes[f"own reboot {how}"] += 1
                node.state.guest_reboots(vm_id)

    async def _change(self, vm_id: str, size: NextSizePatch | None) -> None:
        async def change(context: Context, who: Principal) -> None:
            await served(change_vm, context, who, vm_id, VmPatch(next_size=size))

        await self.client.attempt("next size", change)


def _is_eligible(vm: Vm) -> bool:
    """Return whether a VM runs, and is the workload's: other parts count on their VMs' sizes."""
    is_own = vm.tenant == DEFAULT_TENANT and vm.name.startswith("vm-")
    return is_own and vm_phase(vm) is VmPhase.RUNNING

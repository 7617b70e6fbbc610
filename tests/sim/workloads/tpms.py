"""Has guests store secrets in their TPMs just before stops, moves, snapshots and damage.

This module has its own source of randomness: it draws nothing from that of other parts.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter

from controlplane.services.context import Context, Principal
from controlplane.services.vm.tpm import TpmResetOrder, reset_tpm
from shared.derived.states import VmAction
from shared.firmware.tpm_state import HEADER
from shared.model import ObservedPower
from tests.sim.client import Client
from tests.sim.cluster import SimCluster
from tests.sim.observers.replay import Replay
from tests.sim.observers.tpm_witness import TpmWitness

USERS = 2
PAUSE_S = (1.0, 15.0)
STORE_S = (0.0, 3.0)
# From one step to the next: before the agent has polled, or after it.
STEP_S = ((0.0, 0.05), (0.0, 6.0))


class Tpms:
    def __init__(
        self, cluster: SimCluster, replay: Replay, seed: int, outcomes: Counter[str]
    ) -> None:
        self._cluster = cluster
        self._replay = replay
        self._rng = random.Random(f"TPMs of {seed}")
        self._client = Client(cluster, replay, random.Random(self._rng.getrandbits(64)), "tpm-")
        self._client.outcomes = outcomes
        self._secrets = 0
        self._corrupted: set[str] = set()
        self.witness = TpmWitness(cluster, replay, outcomes)

    async def run(self, duration_s: float) -> None:
        loop = asyncio.get_running_loop()
        end_s = loop.time() + duration_s
        async with asyncio.TaskGroup() as tasks:
            for _ in range(USERS):
                tasks.create_task(self._use(end_s))
            while loop.time() < end_s:
                await asyncio.sleep(self._rng.uniform(*STORE_S))
                if self._replay.vms:
                    self._store(self._rng.choice(sorted(self._replay.vms)))

    async def reset_missing_states(self) -> None:
        """Do as an operator would with VMs whose only state was lost before its first upload."""
        for vm_id, guest in list(self.witness.guests.items()):
            if vm_id in self._replay.vms and guest.is_missing and 0 in guest.acceptable():
                node = self._cluster.nodes.get(guest.node)
                if node is None or node.is_gone or guest.is_damaged:
                    await self._reset(vm_id)

    async def _reset(self, vm_id: str) -> None:
        async def reset(context: Context, who: Principal) -> None:
            if self.witness.guests[vm_id].is_missing:
                await reset_tpm(context, who, vm_id, TpmResetOrder())

        await self._client.act(vm_id, VmAction.STOP)
        await self._client.attempt("reset TPM", reset)
        await self._client.act(vm_id, VmAction.START)

    async def _use(self, end_s: float) -> None:
        steps = (self._client.migrate, self._snapshot, self._revert, self._damage, self._kill)
        while asyncio.get_running_loop().time() < end_s:
            await asyncio.sleep(self._rng.uniform(*PAUSE_S))
            if not self._replay.vms:
                continue
            vm_id = self._rng.choice(sorted(self._replay.vms))
            self._store(vm_id)
            for step in self._rng.choices((*steps, self._stop), (4, 4, 3, 3, 1, 4), k=3):
                await asyncio.sleep(self._rng.uniform(*self._rng.choice(STEP_S)))
                await step(vm_id)
            await self._client.act(vm_id, VmAction.START)

    def _runs(self, vm_id: str) -> bool:
        guest = self.witness.guests[vm_id]
        if (guest.node, vm_id) not in self._replay.running:
            return False
        state = self._cluster.nodes[guest.node].state
        runs = state.domains[vm_id].power is ObservedPower.RUNNING
        is_owned = (vm_id, guest.generation) not in self._replay.disowned
        return runs and is_owned and state.tpms.read_secret(vm_id) is not None

    def _store(self, vm_id: str) -> None:
        if self._runs(vm_id):
            guest = self.witness.guests[vm_id]
            self._secrets += 1
            self._cluster.trace.note(f"guest {vm_id} stores secret {self._secrets}")
            self._cluster.nodes[guest.node].state.tpms.store_secret(vm_id, b"%d" % self._secrets)
            guest.holds(self._secrets)

    async def _stop(self, vm_id: str) -> None:
        await self._client.act(vm_id, VmAction.STOP)

    async def _snapshot(self, vm_id: str) -> None:
        await self._client.take_snapshot(vm_id, f"tpm-{self._secrets}")

    async def _revert(self, vm_id: str) -> None:
        if (vm := self._replay.vms.get(vm_id)) and vm.disks.snapshots:
            await self._stop(vm_id)
            await self._client.revert(vm_id, self._rng.choice(vm.disks.snapshots).id)

    async def _kill(self, vm_id: str) -> None:
        if self._runs(vm_id) and self._replay.vms[vm_id].status.migration is None:
            self._cluster.trace.note(f"the swtpm of {vm_id} is killed")
            self._cluster.nodes[self.witness.guests[vm_id].node].state.tpms.kill(vm_id)

    async def _damage(self, vm_id: str) -> None:
        guest = self.witness.guests[vm_id]
        files = self._cluster.nodes[guest.node].state.tpms.files if guest.node else {}
        if not (content := files.get(guest.uuid)):
            return
        damaged = {"emptied": b"", "truncated": content[:-3]}
        if guest.recorded and vm_id not in self._corrupted:
            # Only swtpm notices this, and the record has just one state to fall back to.
            damaged["corrupted"] = content[: HEADER.size] + bytes(4) + content[HEADER.size + 4 :]
        how = self._rng.choice((*damaged, "deleted"))
        vm = self._replay.vms.get(vm_id)
        is_starting = vm and vm.status.generation > guest.generation and not self._runs(vm_id)
        if is_starting and how in ("emptied", "deleted"):
            return  # Nothing can check the file between the agent and the swtpm that it starts.
        self._cluster.trace.note(f"the TPM state of {vm_id} on {guest.node} is {how}")
        if how == "corrupted":
            self._corrupted.add(vm_id)
        guest.is_damaged = True
        del files[guest.uuid]
        if how in damaged:
            files[guest.uuid] = damaged[how]

"""Adds encryption to the load: the other workloads' tenant gets a key, whose server fails at times.

This module has its own source of randomness: it draws nothing from that of other parts.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections import Counter
from collections.abc import Awaitable, Callable
from datetime import timedelta
from functools import partial
from unittest.mock import patch

from msgspec.structs import replace

from controlplane.features.backups.schemas import RestoreInto, RestoreOrder
from controlplane.features.backups.services.restores import restore_backup
from controlplane.features.encryption.commands.conversion import ENCRYPT
from controlplane.features.encryption.port import KeyServers
from controlplane.features.encryption.schemas import EncryptionOrder
from controlplane.features.encryption.services.conversion import encrypt_vm
from controlplane.replica.ports import ReplicaPorts, ReplicaSettings
from shared.derived.key_uses import clear_disks
from shared.derived.states import VmAction
from shared.model import DEFAULT_TENANT, DiskSpec
from shared.records.backups import BackupSeries
from tests.sim.client import use
from tests.sim.cluster import SimCluster
from tests.sim.components.node import SHARED_POOL
from tests.sim.components.process import Process
from tests.sim.encryption.key_server import TOKENS, KeyServersOfProcess
from tests.sim.encryption.owners import LEAVER, SPEC, KeyOwner, Leaver
from tests.sim.encryption.witness import KeyWitness
from tests.sim.faults.processes import start_agent
from tests.sim.observers.replay import Replay
from tests.sim.workloads.disk_moves import MEANWHILE_S, MIB_PER_S
from tests.worlds.api.key_server import ModelKeyServers

# In place of seven days, and of ten minutes.
DESTRUCTION_DELAY = timedelta(seconds=20)
CACHE_S = 90.0
# The key is created within such a fraction of a run. With restores, a late one is in no backup.
KEY_WITHIN = (0.02, 0.4, 0.4, 1.2)
WRITE_S = (0.5, 4.0)
LEAVER_S = (2.0, 10.0)
ASK_S = (3.0, 20.0)
RESTORE_S = (30.0, 120.0)
TROUBLE_S = (60.0, 300.0)
AWAY_S = (10.0, 130.0)
RESTORED = "restored-"
TWO_DISKS = replace(SPEC, disks=(*SPEC.disks, DiskSpec(name="data", size_gib=1, pool=SHARED_POOL)))


class Encryption:
    def __init__(
        self, cluster: SimCluster, replay: Replay, seed: int, outcomes: Counter[str]
    ) -> None:
        self._cluster = cluster
        self._replay = replay
        self._rng = random.Random(f"encryption of {seed}")
        self._server = ModelKeyServers()
        self._server.tokens = set(TOKENS)
        self._owner = KeyOwner(cluster, replay, self._rng, DEFAULT_TENANT, outcomes)
        self.leaver = Leaver(cluster, replay, self._rng, LEAVER, outcomes)
        self.witness = KeyWitness(cluster, replay, self._server)
        cluster.equip = self._equip

    async def run(self, duration_s: float) -> None:
        """Work for a time; the key server answers afterwards."""
        key_after_s = self._rng.uniform(0.0, self._rng.choice(KEY_WITHIN) * duration_s)
        steps = (
            (0.0, WRITE_S, self._write),
            (0.0, LEAVER_S, partial(self.leaver.step, self.witness)),
            (0.0, RESTORE_S, self._restore_backup),
            (0.0, TROUBLE_S, self._outage),
            (0.0 if self.witness.key_of(DEFAULT_TENANT) else key_after_s, ASK_S, self._use_key),
        )
        with (
            patch("controlplane.commands.resources.disk_keys.DESTRUCTION_DELAY", DESTRUCTION_DELAY),
            patch("controlplane.features.encryption.reconcilers.CACHE_S", CACHE_S),
            contextlib.suppress(TimeoutError),
        ):
            async with asyncio.timeout(duration_s), asyncio.TaskGroup() as tasks:
                for step in steps:
                    tasks.create_task(self._repeat(*step))

    def _equip(
        self, process: Process, settings: ReplicaSettings, ports: ReplicaPorts
    ) -> tuple[ReplicaSettings, ReplicaPorts]:
        servers = KeyServersOfProcess(self._cluster.network, process, self._server)
        ports.adapters[KeyServers] = servers
        return settings, ports

    async def _repeat(
        self, after_s: float, pause_s: tuple[float, float], step: Callable[[], Awaitable[None]]
    ) -> None:
        await asyncio.sleep(after_s)
        while True:
            await asyncio.sleep(self._rng.uniform(*pause_s))
            await step()

    async def _write(self) -> None:
        self.witness.write_markers()

    async def _outage(self) -> None:
        server, trouble = self._server, self._rng.choice(("is down", "is sealed", "refuses"))
        self._cluster.trace.note(f"the key server {trouble}")
        server.is_down, server.is_sealed = trouble == "is down", trouble == "is sealed"
        server.tokens = set()
        try:
            await asyncio.sleep(self._rng.uniform(*AWAY_S))
        finally:
            server.is_down, server.is_sealed, server.tokens = False, False, set(TOKENS)
            self._cluster.trace.note("the key server answers")

    async def _use_key(self) -> None:
        key, draw = self.witness.key_of(DEFAULT_TENANT), self._rng.random()
        own = (vm for vm in self._replay.vms.values() if vm.tenant == DEFAULT_TENANT)
        in_clear = sorted(vm.id for vm in own if clear_disks(vm) and not vm.deleting)
        if key is None and not in_clear:
            await self._owner.create(f"plain-{self._rng.getrandbits(24)}", TWO_DISKS)
        elif key is None:
            await self._owner.create_key()
        elif key.destruction is not None:
            await self._owner.restore_key()
        elif draw < 0.05:
            await self._owner.destroy_key()
        elif draw < 0.08:
            await self._owner.rewrap_key()
        elif in_clear:
            vm_id = self._rng.choice(in_clear)
            for snapshot in self._replay.vms[vm_id].disks.snapshots if draw < 0.6 else ():
                await self._owner.delete_snapshot(vm_id, snapshot.id)
            order = EncryptionOrder(mib_per_s=self._rng.choice(MIB_PER_S))
            request = self._owner.request("encrypt", use(encrypt_vm, vm_id, order))
            await asyncio.gather(request, self._disturb(vm_id))

    async def _disturb(self, vm_id: str) -> None:
        """Cancel a VM's encryption, start or stop the VM, or kill its node's agent."""
        await asyncio.sleep(self._rng.uniform(*MEANWHILE_S))
        draw, operations = self._rng.random(), self._replay.operations.values()
        under_way = [op.id for op in operations if (op.kind, op.target) == (ENCRYPT, vm_id)]
        if draw < 0.2 and under_way:
            await self._owner.cancel(under_way[0])
        elif draw < 0.45:
            await self._owner.act(vm_id, self._rng.choice((VmAction.START, VmAction.STOP)))
        elif draw < 0.7 and (vm := self._replay.vms.get(vm_id)) and vm.status.node:
            node = self._cluster.nodes[self._replay.names[vm.status.node]]
            node.crash_agent()
            start_agent(node)

    async def _restore_backup(self) -> None:
        """Restore a backup as a VM or volume, in place of the one that was restored before."""
        rng, owner = self._rng, self._owner
        for vm in [vm for vm in self._replay.vms.values() if vm.name.startswith(RESTORED)]:
            await owner.delete(vm.id)
        for volume in [v for v in self._replay.volumes.values() if v.name.startswith(RESTORED)]:
            await owner.delete_volume(volume.id)
        leading = self._cluster.leading()
        series = () if leading is None else leading.state.all_of(BackupSeries)
        if backups := [backup for stored in series for backup in stored.record.backups]:
            backup, name = rng.choice(backups), f"{RESTORED}{rng.getrandbits(24)}"
            order = RestoreOrder(name=name, at_once=rng.random() < 0.5)
            if rng.random() < 0.3:
                order = RestoreOrder(into=RestoreInto.VOLUME, name=name, disk=backup.disks[0])
            await owner.request("restore", use(restore_backup, backup.id, order))

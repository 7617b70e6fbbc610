"""Adds backups to the load: a plan and users ask for them, guests write, the vault fails.

This module has its own source of randomness: it draws nothing from that of other parts.
"""

from __future__ import annotations

import asyncio
import random

from msgspec import Struct

from controlplane.commands.transaction import Transaction
from controlplane.features.backups.schemas import NewBackup
from controlplane.features.backups.services.backup_requests import back_up_vm
from controlplane.features.backups.simulated import SimulatedVault
from shared.derived.vm_properties import is_deleted
from shared.errors import NovacronError
from shared.model import DEFAULT_TENANT, Vm
from shared.parts.schedules import Schedule
from shared.records.backups import BackupPlan, BackupTarget, Keep, Vault
from tests.sim.client import Client, use
from tests.sim.cluster import SimCluster
from tests.sim.observers.events import WrongBackup
from tests.sim.observers.replay import Replay

ADDRESS = "vault:8446"
TARGETS = ("backup-target-1", "backup-target-2")
# The plan's time comes about once in a run.
TIMES = tuple(f"{hour:02}:{minute}" for hour in range(24) for minute in ("00", "30"))
COMMIT_LIMIT_S = 5.0
# Of a guest's disk: so few that all of them are written again between some backups.
BLOCKS = 40
WRITE_S = (0.5, 4.0)
ASK_S = (5.0, 40.0)
TROUBLE_S = (30.0, 200.0)
AWAY_S = (1.0, 60.0)


class AddVault(Struct, frozen=True):
    """Records a vault with two targets, and a plan for all VMs."""

    def decide(self, transaction: Transaction) -> None:
        now = transaction.now
        transaction.put(Vault(id="vault-1", name="cellar", created_at=now, address=ADDRESS))
        for name in TARGETS:
            transaction.put(
                BackupTarget(id=name, name=name, created_at=now, vault="vault-1", url=f"/{name}")
            )
        transaction.put(
            BackupPlan(
                id="backup-plan-1",
                name="all",
                created_at=now,
                targets=TARGETS[:1],
                schedule=Schedule(at=TIMES, window_min=30),
                keep=Keep(last=2, daily=0, weekly=0, monthly=0),
            )
        )


async def add_vault(cluster: SimCluster) -> SimulatedVault:
    """Give the cluster a vault, however long that takes."""
    vault = cluster.vaults.reached(ADDRESS)
    vault.targets |= {name: f"/{name}" for name in TARGETS}
    while True:
        try:
            leading = cluster.leading()
            if leading is not None:
                await leading.leader.apply(AddVault(), COMMIT_LIMIT_S)
                return vault
        except NovacronError as error:
            cluster.trace.note(f"no vault yet: {error.code}")
        await asyncio.sleep(1.0)


class Backups:
    def __init__(self, cluster: SimCluster, replay: Replay, seed: int) -> None:
        self._cluster = cluster
        self._replay = replay
        self._rng = random.Random(f"backups of {seed}")
        self.client = Client(cluster, replay, random.Random(self._rng.getrandbits(64)), "backup-")
        self._content = 0

    async def run(self, duration_s: float) -> None:
        vault = await add_vault(self._cluster)
        vault.min_age_days = 0.0
        work = (self._write(vault), self._ask(), self._outage(vault))
        tasks = [asyncio.ensure_future(each) for each in work]
        try:
            await asyncio.wait(tasks, timeout=duration_s, return_when=asyncio.FIRST_EXCEPTION)
            for task in tasks:
                if task.done():
                    task.result()
        finally:
            for task in tasks:
                task.cancel()
            vault.is_away, vault.problem = False, ""
            vault.transfer_s, vault.queue_s = 1.0, 0.0

    async def _write(self, vault: SimulatedVault) -> None:
        """Have guests write, and tell of backups that differ from the disks at their moment."""
        while True:
            await asyncio.sleep(self._rng.uniform(*WRITE_S))
            while vault.wrong:
                self._cluster.observe(WrongBackup(vault.wrong.pop()))
            for node in self._cluster.nodes.values():
                for _, domain in sorted(node.state.domains.items()):
                    writes = domain.executes and domain.vm_id and domain.loaded_from is None
                    for file in domain.disks.values() if writes else ():
                        self._content += 1
                        block = self._rng.randrange(BLOCKS)
                        node.state.storage.write(file, block, self._content)

    async def _ask(self) -> None:
        """Back some VM up, and cancel some backups."""
        while True:
            await asyncio.sleep(self._rng.uniform(*ASK_S))
            vms = sorted(vm.id for vm in self._replay.vms.values() if _has_disks(vm))
            if not vms:
                continue
            target = self._rng.choice(TARGETS)
            asked = use(back_up_vm, self._rng.choice(vms), NewBackup(target=target))
            await self.client.request("backup", asked)
            if self._rng.random() < 0.2:
                await self._cancel()

    async def _cancel(self) -> None:
        claims = (vm.status.backup for vm in self._replay.vms.values())
        under_way = sorted(claim.operation for claim in claims if claim is not None)
        if under_way:
            await self.client.cancel(self._rng.choice(under_way))

    async def _outage(self, vault: SimulatedVault) -> None:
        while True:
            await asyncio.sleep(self._rng.uniform(*TROUBLE_S))
            draw = self._rng.random()
            self._cluster.trace.note("the vault restarts" if draw < 0.7 else "the target is full")
            if draw < 0.7:
                vault.restart()
                vault.is_away = draw < 0.4
            else:
                vault.problem = "the target is full"
            vault.transfer_s = self._rng.uniform(0.5, 20.0)
            vault.queue_s = self._rng.choice((0.0, 0.0, 15.0))
            await asyncio.sleep(self._rng.uniform(*AWAY_S))
            vault.is_away, vault.problem = False, ""


def _has_disks(vm: Vm) -> bool:
    is_there = vm.tenant == DEFAULT_TENANT and not vm.deleting and not is_deleted(vm)
    return is_there and bool(vm.spec.disks)

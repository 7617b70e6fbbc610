"""Loses etcd amid work and faults, restores a backup, and has an operator follow the manual.

This module has its own source of randomness: it draws nothing from that of other parts.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
import re
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable
from datetime import timedelta
from typing import Any

from controlplane.commands.restored import RECOVERED
from controlplane.features.clouds.schemas import CloudPatch
from controlplane.features.clouds.services.clouds import change_cloud
from controlplane.features.vm_groups.schemas import VmGroupPatch
from controlplane.features.vm_groups.services.groups import change_group
from controlplane.services.cluster.restore_review import confirm_restore, get_restore_review
from controlplane.services.context import Context, Principal
from controlplane.services.revisions import catch_up_with_leader
from controlplane.services.schemas.restore_review import RestoreConfirmation, RestoreReview
from controlplane.services.vm.vm_recovery import RecoveryOrder, recover_vms
from shared.derived.states import VmAction
from shared.derived.vm_properties import condition, data_hold, is_deleted, nodes_of, settings_hold
from shared.errors import NovacronError
from shared.model import DEFAULT_TENANT, Power, Vm
from tests.sim.cluster import SimCluster
from tests.sim.disaster import Disaster
from tests.sim.faults.healing import heal
from tests.sim.faults.scene import Scene
from tests.sim.faults.time import jump_leader_date
from tests.sim.observers.decisions import Setting
from tests.sim.observers.replay import Replay
from tests.sim.workloads.automation import GROUP, PREFIX, Automation
from tests.sim.workloads.losses import Spawn
from tests.sim.workloads.people import call

# From a backup until etcd is lost, and from then until the restore.
UNSAVED_S = (20.0, 120.0)
OUTAGE_S = (0.0, 30.0)
# From the nodes' reports until the operator acts: at once, or after some dates have passed.
OPERATOR_S = ((0.0, 20.0), (80.0, 160.0))
# For so long people work after the last confirmation.
AFTERWARDS_S = 40.0
SECOND_RESTORE_SHARE = 0.4
# How often a second restore is of the same backup as the first.
SAME_BACKUP_SHARE = 0.25
# How often the operator lets an expiry stand that the review lists.
ACCEPTED_SHARE = 0.2
JUMP_SHARE = 0.6
CLOCK_LEAD = timedelta(seconds=UNSAVED_S[0])
POLL_S = 2.0
RECOVERY_TRIES, RECOVER_AGAIN_S = 4, 15.0
# A restore leaves these to an operator: files that the records do not know.
STRAYS = ("stray volume", "no file of its VM")

# Runs other workloads and faults for some seconds; it is cancelled when etcd is lost.
Load = Callable[[float], Coroutine[Any, Any, None]]


class Restores:
    def __init__(
        self, cluster: SimCluster, replay: Replay, seed: int, automation: Automation, load: Load
    ) -> None:
        self.cluster = cluster
        self._replay = replay
        self._rng = random.Random(f"restores of {seed}")
        self._scene = Scene(cluster, replay, self._rng)
        self._automation = automation
        self._people = automation.people
        self._load = load
        self._disaster = Disaster(self)
        self._unrecovered: dict[str, tuple[str, ...]] = {}

    async def run(self, note: Callable[[str], None]) -> None:
        """Restore once or twice, and heal; ``note`` counts what the faults meet."""
        backup = b""
        for _ in range(1 + (self._rng.random() < SECOND_RESTORE_SHARE)):
            async with self._busy(note) as spawn:
                if backup:
                    await self._operate()
                await self._scene.last(0.0, AFTERWARDS_S)
                if not backup or self._rng.random() >= SAME_BACKUP_SHARE:
                    backup = await self._back_up()
                spawn(self._automation.change_minds())
                await self._scene.last(*UNSAVED_S)
                note("restore_control_plane")
            await self._restore(backup)
        async with self._busy(note):
            await self._operate()
            await asyncio.sleep(AFTERWARDS_S)
        heal(self.cluster)
        await self._repeat_deletions()
        await self._restart_guests()

    def needs_no_operator(self, complaints: Iterable[str]) -> list[str]:
        """Return the complaints at rest, but for what the manual leaves to an operator."""
        vms = [vm for vm in self._replay.vms.values() if _needs_attention(vm)]
        nodes = {node_id for vm in vms for node_id in nodes_of(vm)}
        # A drain waits for them.
        drains = (op.id for op in self._replay.operations.values() if op.target in nodes)
        left = [
            *STRAYS,
            *self._unrecovered,
            *drains,
            *(
                f"{self._replay.names[node_id]} has a stray domain of {vm_id}"
                for vm_id, node_id in self._replay.decisions.lost_cleanups
                if node_id in self._replay.names
            ),
            *(it for vm in vms for it in (vm.name, vm.id)),
        ]
        excused = re.compile(rf"\b(?:{'|'.join(left)})\b")
        # A restored standby records copies that were rotated since, until it gets newer ones.
        rotated = tuple(f" lacks {name}," for name in self._replay.decisions.erased_before_loss)
        return [
            complaint
            for complaint in complaints
            if not excused.search(complaint) and not any(part in complaint for part in rotated)
        ]

    @contextlib.asynccontextmanager
    async def _busy(self, note: Callable[[str], None]) -> AsyncIterator[Spawn]:
        """Run workloads and faults, which end with the block."""
        duration_s = 2 * UNSAVED_S[1] + AFTERWARDS_S
        async with asyncio.TaskGroup() as tasks:
            work = (self._load(duration_s), self._automation.run(duration_s), self._jump(note))
            under_way = [tasks.create_task(coroutine) for coroutine in work]
            yield lambda more: under_way.append(tasks.create_task(more))
            for task in under_way:
                task.cancel()

    async def _jump(self, note: Callable[[str], None]) -> None:
        if self._rng.random() < JUMP_SHARE:
            await self._scene.last(0.0, UNSAVED_S[1])
            note(jump_leader_date.__name__)
            await jump_leader_date(self._scene)

    async def _back_up(self) -> bytes:
        """Return a backup that is not dated in the future, which a restore would refuse."""
        while True:
            leading, latest = self.cluster.leading(), self.cluster.clock.now() + CLOCK_LEAD
            if leading is not None and leading.context().clock.now() < latest:
                process = self.cluster.replicas[leading.context().replica].process
                making = process.spawn(self._disaster.back_up(), "backup")
                await asyncio.wait({making})
                with contextlib.suppress(NovacronError, asyncio.CancelledError):
                    return making.result()
            await asyncio.sleep(POLL_S)

    async def _restore(self, backup: bytes) -> None:
        """Faults of nodes outlast the loss; the operator repairs all else first."""
        cluster = self.cluster
        await self._disaster.lose_etcd()
        cluster.network.heal_all()
        cluster.etcd.heal()
        cluster.right_clocks()
        await self._scene.last(*OUTAGE_S)
        await self._disaster.restore(backup, also_awaited=tuple(cluster.nodes))
        self._disaster.start_replicas()
        self._people.forget_revisions()
        await self._scene.last(*OUTAGE_S)
        heal(cluster)

    async def _operate(self) -> None:
        """Follow "After a restore" in docs/disaster-recovery.md."""
        while self._disaster.recovering():
            for node in list(self.cluster.nodes.values()):
                if node.is_gone:
                    await self._people.confirm_off(node)
            await asyncio.sleep(POLL_S)
        await self._scene.last(*self._rng.choice(OPERATOR_S))
        await self._recover()
        review = await self._review()
        await self._repeat_decisions(review)
        await self._repeat_deletions()
        await self._confirm(review)
        for name in list(self.cluster.nodes):
            await self._people.uncordon(name)

    async def _catch_up(self, context: Context) -> None:
        await catch_up_with_leader(self.cluster.control_plane(context.replica).context())

    async def _recover(self) -> None:
        """Recover the newer VMs, and try again for a while those that have obstacles."""

        async def recover(context: Context, who: Principal) -> None:
            await self._catch_up(context)
            result = await recover_vms(context, who, RecoveryOrder())
            refused = (recovery for recovery in result.items if not recovery.recovered)
            self._unrecovered = {recovery.id: recovery.obstacles for recovery in refused}
            self._unrecovered |= dict.fromkeys(result.remaining, ())
            self._people.outcomes["VMs recovered"] += sum(
                recovery.recovered for recovery in result.items
            )

        for _ in range(RECOVERY_TRIES):
            if await self._people.insist("recover", recover) and not self._unrecovered:
                return
            self._scene.note(f"not recovered: {self._unrecovered}")
            await self._repeat_deletions()  # Those VMs may have the addresses of newer ones.
            await asyncio.sleep(RECOVER_AGAIN_S)
        self._people.outcomes["VMs not recovered"] += len(self._unrecovered)

    async def _review(self) -> RestoreReview:
        reviews = list[RestoreReview]()

        async def read(context: Context, who: Principal) -> None:
            await self._catch_up(context)
            reviews.append(await get_restore_review(context, who))

        await self._people.insist("review", read)
        return reviews[-1]

    async def _repeat_decisions(self, review: RestoreReview) -> None:
        """Of the VMs' dates, the operator checks only those that the review lists."""
        decisions, vms = self._replay.decisions, self._replay.vms
        listed = {action.vm for action in review.actions}
        async with asyncio.TaskGroup() as tasks:
            for subject, setting in list(decisions.all):
                is_gone = subject.startswith(("vm-", PREFIX)) and subject not in vms
                if is_gone or subject in decisions.given_up or setting is Setting.TPM:
                    continue
                if setting is Setting.EXPIRY and subject not in listed:
                    continue
                if setting is Setting.EXPIRY and self._rng.random() < ACCEPTED_SHARE:
                    tasks.create_task(self._people.accept(vms[subject]))
                else:
                    tasks.create_task(self._people.repeat(subject, setting))

    async def _repeat_deletions(self) -> None:
        async def delete(vm: Vm) -> None:
            if vm.protected:
                await self._people.decide(vm.id, Setting.PROTECTED, False)
            await self._people.delete(vm.id)

        async with asyncio.TaskGroup() as tasks:
            for vm_id in sorted(self._replay.decisions.given_up & self._replay.vms.keys()):
                if not is_deleted(vm := self._replay.vms[vm_id]) and vm.tenant == DEFAULT_TENANT:
                    tasks.create_task(delete(vm))
            for vm in self._replay.vms.values():
                if vm.id not in self._replay.decisions.given_up and vm.tenant == DEFAULT_TENANT:
                    tasks.create_task(self._repeat_snapshot_deletions(vm))

    async def _repeat_snapshot_deletions(self, vm: Vm) -> None:
        for snapshot in vm.disks.snapshots:
            if snapshot.id in self._replay.decisions.deleted_snapshots:
                await self._people.delete_snapshot(vm.id, snapshot.id)

    async def _confirm(self, review: RestoreReview) -> None:
        insist = self._people.insist
        await insist("confirm group", call(change_group, GROUP, VmGroupPatch(confirm=True)))
        await insist("confirm cloud", call(change_cloud, "amazon", CloudPatch(read_only=False)))
        await insist(
            "confirm restore", call(confirm_restore, RestoreConfirmation(epoch=review.epoch))
        )

    async def _restart_guests(self) -> None:
        """Show what the next guests of the VMs get: their TPMs, addresses and filters."""

        async def restart(vm_id: str) -> None:
            await self._people.act(vm_id, VmAction.STOP)
            await self._people.act(vm_id, VmAction.START)

        async with asyncio.TaskGroup() as tasks:
            for vm in self._automation.own_vms():
                if vm.spec.power is Power.RUNNING:
                    tasks.create_task(restart(vm.id))


def _needs_attention(vm: Vm) -> bool:
    """Return whether the cluster says that it cannot locate a VM, or lacks a disk or settings."""
    if settings_hold(vm) or data_hold(vm):
        return True
    lacks_disk = vm.status.fault is not None and vm.status.fault.code == "disk_missing"
    return lacks_disk or vm.status.unproven is not None or condition(vm, RECOVERED) is not None

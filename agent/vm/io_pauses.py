"""Reports and resumes guests that QEMU has paused because of a full pool or an I/O error.

QEMU repeats the failed request when the guest resumes, and pauses it again if that fails. So a
resume is both the test and the repair. Runs under the VM's lock.

Invariant: a guest whose VM could have been restarted on another node resumes only after the leader
has confirmed this node's desired states. The I/O error may be the effect of fencing.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping

from msgspec import Struct

from agent.hypervisor.disk_plan import disks_by_target, wanted_disks
from agent.hypervisor.disks import GuestDisks
from agent.hypervisor.pools import NodePools
from agent.hypervisor.port import DomainInfo
from agent.vm.leader_probe import LeaderProbe
from agent.vm.next_action import Action
from agent.workqueue import WorkQueue
from shared.derived.problems import problem
from shared.derived.states import DISK_IO_ERROR, POOL_FULL
from shared.errors import HypervisorError
from shared.messages.protocol import Desired
from shared.model import Problem

log = logging.getLogger(__name__)

# All guests of a node are resumed at multiples of this period, and so share one confirmation.
RETRY_PERIOD_S = 5.0
# A guest counts as running after this time, so that failed attempts cause no events.
OBSERVATION_S = 2.0
_UNKNOWN_DISK = problem(DISK_IO_ERROR, "I/O error: the guest is paused until its disks work again")


class _Pause(Struct):
    fault: Problem
    retry_at_s: float
    observed_until_s: float = 0.0


class IoPauses:
    """``desired`` has the reconciler's latest desired states."""

    def __init__(
        self,
        disks: GuestDisks,
        pools: NodePools,
        leader: LeaderProbe,
        queue: WorkQueue,
        desired: Mapping[str, Desired],
    ) -> None:
        self._disks = disks
        self._pools = pools
        self._leader = leader
        self._queue = queue
        self._desired = desired
        self._pauses: dict[str, _Pause] = {}

    def fault(self, vm_id: str) -> Problem | None:
        pause = self._pauses.get(vm_id)
        return None if pause is None else pause.fault

    def forget(self, vm_id: str) -> None:
        self._pauses.pop(vm_id, None)

    async def filter(
        self, action: Action, desired: Desired, domain: DomainInfo | None
    ) -> Action | None:
        """Return the action to take instead of ``action``; None to wait without a report.

        Between attempts the VM counts as settled, so that its disks can move to another pool.
        """
        vm_id, now_s = desired.vm_id, asyncio.get_running_loop().time()
        pause = self._pauses.get(vm_id)
        if domain is None or not domain.io_error:
            if pause is not None and action is Action.SETTLED and now_s < pause.observed_until_s:
                self._queue.add_after(vm_id, OBSERVATION_S)
                return None
            self.forget(vm_id)
            return action
        if action is Action.ASK_TO_SHUT_DOWN and not await self._may_resume(desired):
            self._queue.add_after(vm_id, RETRY_PERIOD_S)
            return None
        if action is not Action.RESUME:
            self.forget(vm_id)
            return action
        wait_s = RETRY_PERIOD_S - now_s % RETRY_PERIOD_S
        # Timers may fire a clock tick early.
        self._queue.add_after(vm_id, wait_s + 0.01)
        if pause is None:
            pause = self._pauses[vm_id] = _Pause(await self._diagnose(desired), now_s + wait_s)
            log.warning("%s: %s", desired.name, pause.fault.detail)
        if now_s < pause.retry_at_s:
            return Action.SETTLED
        pause.fault, pause.retry_at_s = await self._diagnose(desired), now_s + wait_s
        if not await self._may_resume(desired):
            return Action.SETTLED
        pause.observed_until_s = asyncio.get_running_loop().time() + OBSERVATION_S
        return action

    async def _may_resume(self, desired: Desired) -> bool:
        shared = self._pools.shared
        if not (desired.has_standby or any(disk.pool in shared for disk in desired.spec.disks)):
            return True
        if not await self._leader.confirms_desired():
            log.warning("%s: stays paused until the leader is reachable", desired.name)
            return False
        return self._desired.get(desired.vm_id) is desired

    async def _diagnose(self, desired: Desired) -> Problem:
        name, generation = desired.domain_name, desired.generation
        try:
            errors = await self._disks.io_errors(name, generation)
            attached = await self._disks.attached(name, generation)
        except HypervisorError:
            return self.fault(desired.vm_id) or _UNKNOWN_DISK
        wanted = wanted_disks(desired.vm_id, desired.spec, desired.disks)
        for target, disk in disks_by_target(wanted, attached).items():
            if errors.get(target):
                return problem(
                    POOL_FULL,
                    f"pool {disk.pool} is full (disk {disk.name}): the guest "
                    "is paused until there is free space",
                )
            if target in errors:
                vault = " and the vault of its backup" if disk.name in desired.disks.lazy else ""
                return problem(
                    DISK_IO_ERROR,
                    f"I/O error in pool {disk.pool} (disk {disk.name}): the guest "
                    f"is paused until it can use the pool{vault}",
                )
        return _UNKNOWN_DISK

"""Shuts VMs down at their date, and times their retention on the monotonic clock."""

from __future__ import annotations

import asyncio
import logging
from datetime import datetime

from controlplane.commands.preconditions import Conditional
from controlplane.commands.restored import is_recovering
from controlplane.features.expiry.commands import (
    CountRetention,
    ExpireVm,
    UndoExpiry,
    deletion_obstacle,
    has_expired_early,
    is_due,
    retention_runs,
)
from controlplane.reconcilers.disk_checks import DiskChecks
from controlplane.reconcilers.term_parts import TermParts
from shared.errors import Conflict, NotFound
from shared.model import Node, Vm
from shared.parts.expiry import Expiry

log = logging.getLogger(__name__)

# A retention is recorded in this many steps, of six hours by default. A change of leader delays
# the deletion by at most one.
CHECKPOINTS = 28
CHECKPOINT_MIN_S = 60
# VMs checked before other tasks run.
SCAN_STEP = 500


class ExpireVms:
    name = "expiry"
    period_s = 5.0

    def __init__(self, term: TermParts, tasks: asyncio.TaskGroup) -> None:
        self._term = term
        self._disks = DiskChecks(term, tasks)
        # By VM id: the expiry whose retention is being timed, and when this leader first saw it.
        self._watched: dict[str, tuple[Expiry, float]] = {}

    async def reconcile(self) -> None:
        state = self._term.state
        vm_ids, cluster = state.expiring_vm_ids(), state.cluster()
        self._watched = {key: seen for key, seen in self._watched.items() if key in vm_ids}
        if cluster is None or is_recovering(cluster):
            return
        for position, vm_id in enumerate(sorted(vm_ids), 1):
            if position % SCAN_STEP == 0:
                await asyncio.sleep(0)
            vm, now = state.find(Vm, vm_id), self._term.clock.now()
            if vm is None or vm.expiry is None:
                continue
            if is_due(vm, now):
                await self._submit(ExpireVm(vm_id=vm_id, seen=vm.expiry))
            elif has_expired_early(vm, now) and self._term.applier.trusts_clock(now):
                await self._submit(UndoExpiry(vm_id=vm_id, seen=vm.expiry))
            elif count := self._due_count(vm, vm.expiry, now, cluster.epoch):
                await self._submit(count)
                if (counted := state.find(Vm, vm_id)) and counted.expiry:
                    self._watch(vm_id, counted.expiry)

    def _due_count(
        self, vm: Vm, expiry: Expiry, now: datetime, epoch: int
    ) -> CountRetention | None:
        retention = expiry.retention
        if not retention_runs(vm, now):
            return None if retention is None else CountRetention(vm_id=vm.id, seen=expiry)
        if retention is None or retention.epoch != epoch:
            # Without a retention, its first count deletes the VM.
            if not expiry.keep_s and self._disks.obstacle(vm.id):
                return None
            return CountRetention(vm_id=vm.id, seen=expiry)
        watched_s = self._watch(vm.id, expiry)
        if retention.kept_s + watched_s >= expiry.keep_s:
            if deletion_obstacle(vm, self._term.state.find(Node, vm.status.node or "")):
                return None
            if self._disks.obstacle(vm.id):
                return None
        elif watched_s < max(CHECKPOINT_MIN_S, expiry.keep_s / CHECKPOINTS):
            return None
        return CountRetention(vm_id=vm.id, seen=expiry, watched_s=watched_s)

    def _watch(self, vm_id: str, expiry: Expiry) -> int:
        """Return the seconds since this leader first saw a VM with exactly this expiry."""
        now_s = asyncio.get_running_loop().time()
        if vm_id not in self._watched or self._watched[vm_id][0] != expiry:
            self._watched[vm_id] = expiry, now_s
        return int(now_s - self._watched[vm_id][1])

    async def _submit(self, command: ExpireVm | UndoExpiry | CountRetention) -> None:
        try:
            await self._term.applier.submit(Conditional(command=command))
        except (Conflict, NotFound) as error:
            # Such as during a migration or a hold; the next pass decides again.
            log.debug("the expiry of %s waits: %s", command.vm_id, error)

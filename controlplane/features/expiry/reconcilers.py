"""Shuts VMs down at their date, and times their retention on the monotonic clock."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping
from datetime import datetime, timedelta
from itertools import islice

from controlplane.commands.preconditions import Conditional
from controlplane.commands.restored import is_recovering
from controlplane.features.expiry.commands import (
    CountRetention,
    ExpireVm,
    deletion_obstacle,
    is_due,
    retention_runs,
)
from controlplane.reconcilers.term_parts import TermParts
from controlplane.telemetry.windows import Rates
from shared.errors import NotFound, StateConflict
from shared.model import Node, NodeState, Vm
from shared.parts.expiry import Expiry

log = logging.getLogger(__name__)

# Returns the latest telemetry of the given nodes, timestamped by each node's own clock.
Latest = Callable[[Iterable[str]], Awaitable[Mapping[str, Rates]]]

# A retention is recorded in this many steps, of six hours by default. A change of leader delays
# the deletion by at most one.
CHECKPOINTS = 28
CHECKPOINT_MIN_S = 60
CLOCKS_ASKED_MAX = 25
# Far more than the age of a node's latest telemetry.
CLOCK_LEAD_MAX = timedelta(minutes=2)
# A new leader has no telemetry yet, and one whose clock is ahead drops it as old every minute.
DATES_WAIT_S = 60.0
# VMs checked before other tasks run.
SCAN_STEP = 500


class ExpireVms:
    name = "expiry"
    period_s = 5.0

    def __init__(self, term: TermParts, latest: Latest) -> None:
        self._term = term
        self._latest = latest
        # By VM id: the expiry whose retention is being timed, and when this leader first saw it.
        self._watched: dict[str, tuple[Expiry, float]] = {}
        self._unreported_since_s: float | None = None

    async def reconcile(self) -> None:
        state = self._term.state
        vm_ids, cluster = state.expiring_vm_ids(), state.cluster()
        self._watched = {key: seen for key, seen in self._watched.items() if key in vm_ids}
        if cluster is None or is_recovering(cluster):
            return
        due: list[ExpireVm] = []
        for position, vm_id in enumerate(sorted(vm_ids), 1):
            if position % SCAN_STEP == 0:
                await asyncio.sleep(0)
            vm, now = state.find(Vm, vm_id), self._term.clock.now()
            if vm is None or vm.expiry is None:
                continue
            if is_due(vm, now):
                due.append(ExpireVm(vm_id=vm_id, seen=vm.expiry))
            elif count := self._due_count(vm, vm.expiry, now, cluster.epoch):
                await self._submit(count)
                if (counted := state.find(Vm, vm_id)) and counted.expiry:
                    self._watch(vm_id, counted.expiry)
        if not due:
            self._unreported_since_s = None
        elif await self._is_date_credible():
            for command in due:
                await self._submit(command)

    def _due_count(
        self, vm: Vm, expiry: Expiry, now: datetime, epoch: int
    ) -> CountRetention | None:
        retention = expiry.retention
        if not retention_runs(vm, now):
            return None if retention is None else CountRetention(vm_id=vm.id, seen=expiry)
        if retention is None or retention.epoch != epoch:
            return CountRetention(vm_id=vm.id, seen=expiry)
        watched_s = self._watch(vm.id, expiry)
        if retention.kept_s + watched_s >= expiry.keep_s:
            if deletion_obstacle(vm, self._term.state.find(Node, vm.status.node or "")):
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

    async def _is_date_credible(self) -> bool:
        """Return whether most nodes confirm the leader's date, or none has reported its own."""
        nodes = (stored.record for stored in self._term.state.nodes.values())
        ready = islice(
            (node.id for node in nodes if node.state is NodeState.READY), CLOCKS_ASKED_MAX
        )
        dates = sorted(rates.at for rates in (await self._latest(list(ready))).values())
        if not dates:
            now_s = asyncio.get_running_loop().time()
            self._unreported_since_s = self._unreported_since_s or now_s
            return now_s - self._unreported_since_s >= DATES_WAIT_S
        self._unreported_since_s = None
        if dates[len(dates) // 2] < (self._term.clock.now() - CLOCK_LEAD_MAX).timestamp():
            log.warning("no VM expires while this replica's clock is ahead of the nodes' clocks")
            return False
        return True

    async def _submit(self, command: ExpireVm | CountRetention) -> None:
        try:
            await self._term.applier.submit(Conditional(command=command))
        except (StateConflict, NotFound) as error:
            # Such as during a migration; the next pass decides again.
            log.debug("the expiry of %s waits: %s", command.vm_id, error)

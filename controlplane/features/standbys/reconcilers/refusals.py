"""Finds the nodes that receive a VM's copies although they could not start the VM."""

from __future__ import annotations

from collections import deque
from datetime import datetime, timedelta

from controlplane.reconcilers.placement.capacity import Capacity
from controlplane.reconcilers.term_parts import TermParts
from controlplane.rules.masks import PlacementRules
from controlplane.rules.standbys import next_starts
from controlplane.scheduler.reasons import ReasonCode
from controlplane.scheduler.standby_starts import CopyStart, StartCheck, StartChecker
from shared.derived.maintenance import is_awaited
from shared.model import Node, Vm
from shared.records.standbys import StandbySeries

PERIOD = timedelta(seconds=5)
# In one period, in a thread. The next period continues with the following nodes.
VMS_CHECKED_MAX = 2000
# A migration fills two nodes for a moment, and a whole copy elsewhere is expensive.
GRACE = timedelta(seconds=10)
# A node that reboots is back by then.
OUTAGE_GRACE = timedelta(minutes=15)

_OUTAGES = frozenset(
    {
        ReasonCode.NODE_SILENT,
        ReasonCode.NODE_STATE_UNKNOWN,
        ReasonCode.NO_INVENTORY,
        ReasonCode.CANNOT_RUN_GUESTS,
        ReasonCode.MISSING_POOL,
        ReasonCode.LEFT_BEHIND,
    }
)
_POLICIES = frozenset({ReasonCode.OTHER_TENANTS, ReasonCode.TAINTED, ReasonCode.PLACEMENT_RULE})


def is_forbidden(check: StartCheck) -> bool:
    """Return whether an administrator has closed the node to the VM."""
    return any(reason.code in _POLICIES for reason in check.reasons)


class StartRefusals:
    """Checks the starts of all VMs with copies, node by node, and remembers the refused ones."""

    def __init__(self, term: TermParts, capacity: Capacity, rules: PlacementRules) -> None:
        self._term = term
        self._capacity = capacity
        self._rules = rules
        self._round: deque[str] = deque()
        self._checked_at: datetime | None = None
        # By VM: its refusal, and since when that node has refused it.
        self._refused: dict[str, tuple[StartCheck, datetime]] = {}

    def __len__(self) -> int:
        return len(self._refused)

    def lasting(self, vm_id: str, node_id: str) -> StartCheck | None:
        """Return a node's refusal of a VM if it has lasted long enough to move the copies."""
        check, since = self._refused.get(vm_id, (None, None))
        if check is None or since is None or check.node != node_id or self._checked_at is None:
            return None
        is_outage = any(reason.code in _OUTAGES for reason in check.reasons)
        grace = OUTAGE_GRACE if is_outage and not is_forbidden(check) else GRACE
        return check if self._checked_at - since >= grace else None

    async def check_next(self) -> None:
        """Check the VMs of the next nodes, once in a period."""
        now = self._term.clock.now()
        if self._checked_at is not None and self._checked_at <= now < self._checked_at + PERIOD:
            return
        self._checked_at = now
        if not (batch := self._next_batch()):
            return
        self._rules.refresh()
        snapshot = self._capacity.current()

        def check_all() -> list[dict[str, StartCheck]]:
            checker = StartChecker(snapshot, self._rules.applied)
            return [checker.check(own, starts) for own, starts in batch]

        for checks in await self._term.offload(check_all):
            for vm_id, check in checks.items():
                before, since = self._refused.pop(vm_id, (None, now))
                there = self._term.state.find(Node, check.node)
                # What a node refuses during its update says nothing about the time after it.
                if check.reasons and (is_forbidden(check) or not (there and is_awaited(there))):
                    is_same = before is not None and before.node == check.node
                    self._refused[vm_id] = check, since if is_same else now

    def _next_batch(self) -> list[tuple[Node, list[CopyStart]]]:
        state = self._term.state
        if not self._round:
            vm_ids = {stored.record.vm for stored in state.all_of(StandbySeries)}
            self._refused = {key: each for key, each in self._refused.items() if key in vm_ids}
            vms = (state.find(Vm, vm_id) for vm_id in vm_ids)
            self._round.extend(sorted({vm.status.node or "" for vm in vms if vm is not None}))
        batch, count = [], 0
        while self._round and count < VMS_CHECKED_MAX:
            if (own := state.find(Node, self._round.popleft())) is not None:
                batch.append((own, next_starts(state, own)))
                count += len(state.vm_ids_on(own.id))
        return batch

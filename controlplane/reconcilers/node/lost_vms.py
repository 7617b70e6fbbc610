"""Restarts the VMs of fenced nodes on other nodes (HA restart), highest priority first.

A node is *lost* here once it is proven to be powered off; being unreachable is not enough. Each
pass plans new nodes for the waiting VMs, asks those nodes whether they can access the disks, and
*releases* each VM: rebinds it to its new node, which then starts it. At most ``restarts_at_once``
VMs are starting at a time.

A VM is released only to a node that has confirmed its disks, or has a standby copy of them. A VM
that cannot restart elsewhere gets the reason in its ``PLACED`` condition.
"""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from collections.abc import Callable, Iterator
from datetime import datetime, timedelta
from itertools import islice

from msgspec import Struct

from controlplane.commands.node.node_off import RebindLostVm
from controlplane.commands.restored import is_recovering
from controlplane.commands.transaction import Author, Command
from controlplane.commands.vm.attempts import NotePlacement
from controlplane.commands.vm.migrations import RecordCleanup
from controlplane.reconcilers import loop
from controlplane.reconcilers.batching import submit_together
from controlplane.reconcilers.placement.capacity import Capacity
from controlplane.reconcilers.placement.node_refusals import refusal_of
from controlplane.reconcilers.term_parts import TermParts
from controlplane.rules.masks import PlacementRules
from controlplane.scheduler.evacuation import Restart, is_to_restart, plan_restarts, restart_order
from controlplane.scheduler.moves import loss_blocker, needs_standby
from controlplane.scheduler.planner import Planner
from controlplane.scheduler.request import Ruled
from controlplane.state.cluster_state import Changes
from shared.derived.maintenance import is_shut_down
from shared.derived.standby_rules import standby_of, usable_copies, why_not_by_itself
from shared.derived.start_order import start_wait
from shared.derived.vm_properties import PLACED, condition, is_moving
from shared.errors import NotFound, StateConflict
from shared.model import AttemptState, Node, Record, Vm
from shared.parts.node_power import NodeLossSettings
from shared.records.standbys import Standby

log = logging.getLogger(__name__)

# Bounds a pass when thousands of VMs fit nowhere.
PLANNED_MAX = 100
# A node that has refused a VM may accept it later, for example once its pool is mounted.
REFUSAL_TTL = timedelta(seconds=30)
# After this many refusals a VM moves to the back of the queue: asking every node can take minutes.
REFUSALS_IN_A_ROW = 3
# A released VM that is not running after this time stops counting towards ``restarts_at_once``.
START_LIMIT = timedelta(seconds=60)


class StandbyStarts(Struct, frozen=True):
    """The port to replication: ``request`` builds the command that starts a VM from its copy."""

    request: Callable[[Vm], Command[object]]


class _Refusal(Struct, frozen=True):
    why: str
    until: datetime


# By VM and node.
_Refusals = dict[tuple[str, str], _Refusal]


class RestartLostVms:
    name = "node losses"
    period_s = 1.0

    def __init__(self, term: TermParts, capacity: Capacity) -> None:
        self._term = term
        self._capacity = capacity

        # By VM ID: when a VM that is still starting was released.
        self._released: dict[str, datetime] = {}
        self._refusals: _Refusals = {}
        # By VM ID: until when a VM that found no node stays at the back of the queue.
        self._unplaced: dict[str, datetime] = {}
        self._rules = PlacementRules(term.state)
        self._due = Changes()

    async def run(self) -> None:
        """Run a pass each period, and as soon as a VM can be released. Raises LeadershipLost.

        A pass reads all nodes and may plan many VMs, so it does not follow every change.
        """
        self._term.state.observe(self._note_change)
        try:
            await loop.run(self, self._due)
        finally:
            self._term.state.unobserve(self._note_change)

    async def reconcile(self) -> None:
        now = self._term.clock.now()
        self._expire(now)
        lost = [stored.record for stored in self._term.state.nodes.values() if stored.record.is_off]
        if not lost or is_recovering(self._term.state.cluster()):
            return
        for node in lost:
            await self._empty_leftovers(node)
        if is_shut_down(self._term.state.cluster()):
            return
        waiting = [(vm, node) for node in lost for vm in self._to_restart(node)]
        restartable = [(vm, node) for vm, node in waiting if self._may_leave(vm, node)]
        restartable.sort(key=self._priority)
        slots = self._settings().restarts_at_once - len(self._released)
        if restartable and slots > 0:
            await self._release(restartable, slots)
        for vm, node in waiting:
            if why := loss_blocker(vm, node):
                await self._record_reason(vm, node, self._waits_for(vm, node, why))

    def _note_change(self, before: Record | None, after: Record | None) -> None:
        """Request a pass when the last attempt on a lost node ends, or a start frees a slot."""
        if not isinstance(before, Vm) or not isinstance(after, Vm):
            return
        if after.id in self._released:
            is_full = len(self._released) >= self._settings().restarts_at_once
            if is_full and self._frees_slot(after.id):
                self._due.notify()
            return
        node = self._term.state.find(Node, after.status.node or "")
        if node is None or not node.is_off or is_to_restart(before, node):
            return
        # Attempts end in several commits. A pass between them would ignore the VMs' priorities.
        if is_to_restart(after, node) and not any(map(_is_ending, self._vms_of(node))):
            self._due.notify()

    def _vms_of(self, node: Node) -> Iterator[Vm]:
        vms = (stored.record for stored in self._term.state.vms_on(node.id))
        return (vm for vm in vms if vm.status.node == node.id)

    def _waits_for(self, vm: Vm, lost: Node, why: str) -> str:
        """Explain why a VM is not restarted automatically, and how it can start again."""
        state, now = self._term.state, self._term.clock.now()
        series = [copies for copies in state.standby_series_of(vm.id) if copies.node != lost.id]
        if not usable_copies(series):
            return f"{why}; it starts when the node returns"
        standby = standby_of((stored.record for stored in state.all_of(Standby)), vm)
        return (
            f"{why_not_by_itself(standby, vm, lost, series, now) or why}; it starts when the node "
            f"returns, or from a copy (novacron standby start {vm.name})"
        )

    def _may_leave(self, vm: Vm, lost: Node) -> bool:
        """Return whether a VM can restart elsewhere, and is not already starting from a standby."""
        is_starting = vm.id in self._released and needs_standby(vm, lost)
        return not is_starting and not loss_blocker(vm, lost)

    def _priority(self, waiting: tuple[Vm, Node]) -> tuple[bool, tuple[int, str]]:
        """Return the sort key: the scheduler's restart order, with VMs that found no node last."""
        vm, _ = waiting
        return vm.id in self._unplaced, restart_order(vm)

    async def _empty_leftovers(self, node: Node) -> None:
        """Record that the node's pending cleanups are only files, since it is powered off."""
        cleanups = [
            RecordCleanup(vm_id=vm_id, node_id=node.id, generation=left.generation, gone=False)
            for vm_id in self._term.state.vm_ids_on(node.id)
            for left in self._term.state.vms[vm_id].record.status.leftovers
            if left.node == node.id and not left.empty
        ]
        await submit_together(self._term.applier, cleanups)

    def _to_restart(self, node: Node) -> list[Vm]:
        return [vm for vm in self._vms_of(node) if is_to_restart(vm, node)]

    async def _release(self, waiting: list[tuple[Vm, Node]], slots: int) -> None:
        """Plan the first VMs that fit, query their new nodes concurrently, and rebind the VMs."""
        planner = self._capacity.planner()
        refusals = dict(self._refusals)
        self._rules.refresh()
        plans = await self._term.offload(
            lambda: _plan_restarts(planner, waiting, slots, refusals, self._rules.applied)
        )
        await asyncio.gather(*(self._restart(plan, refusals) for plan in plans))

    async def _restart(self, planned: Restart, refusals: _Refusals) -> None:
        vm, lost, new_node = planned.vm, planned.lost, planned.placement.node
        if new_node is None:
            reasons = [refusal.why for (vm_id, _), refusal in refusals.items() if vm_id == vm.id]
            why = "; ".join((planned.placement.reason(), *reasons))
            self._unplaced[vm.id] = self._term.clock.now() + REFUSAL_TTL
            await self._record_reason(vm, lost, f"no other node can run it right now: {why}")
            return
        if needs_standby(vm, lost):
            await self._start_from_standby(vm)
            return
        why = await refusal_of(self._term.state, self._term.sessions, self._term.ids, vm, new_node)
        if why:
            until = self._term.clock.now() + REFUSAL_TTL
            self._refusals[vm.id, new_node] = _Refusal(why, until)
            if sum(vm_id == vm.id for vm_id, _ in self._refusals) >= REFUSALS_IN_A_ROW:
                self._unplaced[vm.id] = until
            return
        release = RebindLostVm(
            vm_id=vm.id,
            node_id=lost.id,
            new_node_id=new_node,
            by=Author("leader"),
            check=self._capacity.check_restart,
        )
        try:
            await self._term.applier.submit(release)
        except (NotFound, StateConflict) as changed:
            extra = {"vm": vm.id}
            log.info("%s was not released from %s: %s", vm.name, lost.name, changed, extra=extra)
            return
        self._released[vm.id] = self._term.clock.now()

    async def _start_from_standby(self, vm: Vm) -> None:
        request = self._term.ports[StandbyStarts].request(vm)
        try:
            await self._term.applier.submit(request)
        except (NotFound, StateConflict) as refusal:
            log.info("%s: %s", vm.name, refusal, extra={"vm": vm.id})
            return
        self._released[vm.id] = self._term.clock.now()

    async def _record_reason(self, vm: Vm, lost: Node, why: str) -> None:
        message = f"its node {lost.name} is off, and {why}"
        known = condition(vm, PLACED)
        if known is None or known.status or known.message != message:
            await self._term.applier.submit(NotePlacement(vm_id=vm.id, message=message))

    def _settings(self) -> NodeLossSettings:
        cluster = self._term.state.cluster()
        return NodeLossSettings() if cluster is None else cluster.node_loss

    def _expire(self, now: datetime) -> None:
        """Drop expired refusals, and stop tracking released VMs that run or have timed out."""
        self._unplaced = {vm_id: until for vm_id, until in self._unplaced.items() if until > now}
        self._refusals = {key: entry for key, entry in self._refusals.items() if entry.until > now}
        self._released = {
            vm_id: at
            for vm_id, at in self._released.items()
            if now - at < START_LIMIT and not self._frees_slot(vm_id)
        }

    def _frees_slot(self, vm_id: str) -> bool:
        """A VM that waits for the start order must not delay the VMs of other tenants."""
        vm = self._term.state.find(Vm, vm_id)
        if vm is None or start_wait(vm):
            return True
        return vm.status.attempt is not None and vm.status.attempt.state is AttemptState.RUNNING


def _is_ending(vm: Vm) -> bool:
    """Return whether a VM of a lost node has an attempt that ``EndLostAttempts`` will end."""
    attempt = vm.status.attempt
    return attempt is not None and attempt.state is not AttemptState.ENDED and not is_moving(vm)


def _plan_restarts(
    planner: Planner,
    waiting: list[tuple[Vm, Node]],
    slots: int,
    refusals: _Refusals,
    ruled: Ruled,
) -> list[Restart]:
    """Plan VMs in order until ``slots`` of them have a node."""
    refused: dict[str, list[str]] = defaultdict(list)
    for vm_id, node_id in refusals:
        refused[vm_id].append(node_id)
    planned: list[Restart] = []
    for restart in islice(plan_restarts(planner, waiting, ruled, refused), PLANNED_MAX):
        planned.append(restart)
        slots -= restart.placement.node is not None
        if slots == 0:
            break
    return planned

"""Permits the start of VMs that should run, have a node and no open attempt."""

from __future__ import annotations

import asyncio
from datetime import datetime, timedelta

from controlplane.commands.resources.disk_keys import key_hold
from controlplane.commands.transaction import Author
from controlplane.commands.vm.attempts import NotePlacement, PermitStart
from controlplane.commands.vm.crash_backoff import RESTART_CAP
from controlplane.reconcilers.batching import TOGETHER_MAX
from controlplane.reconcilers.placement.capacity import Capacity, DoesNotFit
from controlplane.reconcilers.placement.placement import RETRY_AFTER
from controlplane.reconcilers.placement.unpinned_vms import SeekOtherNodes
from controlplane.reconcilers.term_parts import TermParts
from shared.derived.maintenance import start_ban
from shared.derived.start_order import is_in_stage
from shared.derived.vm_properties import PLACED, condition
from shared.errors import NotFound, StateConflict
from shared.model import Node, Vm
from shared.parts.live.start_order import StartStage


class PermitStarts:
    name = "starts"
    # Back-off also ends between changes; a second late is soon enough.
    period_s = 1.0

    def __init__(self, term: TermParts, capacity: Capacity, others: SeekOtherNodes) -> None:
        self._term = term
        self._capacity = capacity
        self._others = others
        # What did not fit on its node: the VM, the state of the cluster, and when.
        self._refused: dict[str, tuple[Vm, int, datetime]] = {}

    async def reconcile(self) -> None:
        cluster = self._term.state.cluster()
        if cluster is not None and cluster.shutdown is not None and cluster.shutdown.guests:
            return  # Noting the ban in each VM would slow the shutdown of the others.
        waiting = self._term.state.vm_ids_to_start()
        self._refused = {vm_id: self._refused[vm_id] for vm_id in waiting if vm_id in self._refused}
        due = [vm_id for vm_id in waiting if self._is_due(vm_id)]
        for start in range(0, len(due), TOGETHER_MAX):
            await asyncio.gather(*map(self._permit, due[start : start + TOGETHER_MAX]))

    async def _permit(self, vm_id: str) -> None:
        vm = self._term.state.find(Vm, vm_id)
        if vm is None:
            return  # deleted while others were permitted
        refused = vm, self._capacity.relief(vm), self._term.clock.now()
        permit = PermitStart(vm_id=vm_id, by=Author("leader"), check=self._capacity.check)
        try:
            await self._term.applier.submit(permit)
        except NotFound:
            return  # deleted meanwhile
        except DoesNotFit as conflict:
            self._refused[vm_id] = refused
            if not self._others.has_explained(vm_id):
                await self._term.applier.submit(
                    NotePlacement(vm_id=vm_id, message=conflict.lasting)
                )
        except StateConflict as conflict:
            await self._term.applier.submit(NotePlacement(vm_id=vm_id, message=str(conflict)))

    def _is_due(self, vm_id: str) -> bool:
        stored, now = self._term.state.vms.get(vm_id), self._term.clock.now()
        if stored is None or is_in_stage(stored.record, StartStage.QUEUED):
            return False
        status = stored.record.status
        # No pause is longer than the cap: a later time is from a leader whose clock was wrong.
        pause = (status.not_before or now) - now
        held_back = timedelta() < pause <= RESTART_CAP
        if held_back or status.node is None or not self._term.sessions.trusts(status.node):
            return False
        if self._knows_ban(stored.record):
            return False
        return self._may_fit(stored.record, now) and not self._others.holds_back(stored.record)

    def _knows_ban(self, vm: Vm) -> bool:
        """Whether maintenance or a key forbids a VM's start, and its record says so already."""
        state = self._term.state
        node = state.find(Node, vm.status.node or "")
        ban = node and (start_ban(state.cluster(), node, vm) or key_hold(state, vm))
        if not ban:
            return False
        return (placed := condition(vm, PLACED)) is not None and placed.message == ban

    def _may_fit(self, vm: Vm, now: datetime) -> bool:
        """Whether a VM was not refused, or something has changed that could help it."""
        if vm.id not in self._refused:
            return True
        before, relief, at = self._refused[vm.id]
        is_same = before.spec is vm.spec and before.status.node == vm.status.node
        is_same = is_same and before.next_size == vm.next_size
        is_recent = timedelta() <= now - at < RETRY_AFTER
        return not (is_same and is_recent and relief == self._capacity.relief(vm))

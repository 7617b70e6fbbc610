"""Gives each VM that a standby covers a series of copies on another node, and ends all others.

It only writes records; ``transfers.py`` has the nodes follow them.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections import defaultdict, deque
from datetime import datetime, timedelta
from itertools import chain

from controlplane.commands.restored import is_recovering
from controlplane.features.standbys.commands.series import (
    ForgetSeries,
    NoteProblem,
    NoteStandbyNode,
    NoteUnplaced,
    PlaceSeries,
    ReserveDisks,
    RetireSeries,
)
from controlplane.features.standbys.reconcilers.refusals import (
    OUTAGE_GRACE,
    StartRefusals,
    is_forbidden,
)
from controlplane.reconcilers.disk_checks import ASKING, DiskChecks
from controlplane.reconcilers.placement.capacity import Capacity
from controlplane.reconcilers.term_parts import TermParts
from controlplane.rules.masks import PlacementRules
from controlplane.rules.standbys import node_search
from controlplane.scheduler.standbys import share_rack
from shared.derived.maintenance import is_awaited, is_shut_down
from shared.derived.standby_rules import (
    disks_to_copy,
    lacks_nothing,
    present_series,
    standby_of,
    usable_copies,
    why_not_by_itself,
    why_without_copies,
)
from shared.derived.vm_properties import disks_change, is_arriving, is_being_released
from shared.errors import AutomationOnHold, Conflict, NotFound
from shared.journals.migration import DrainJournal
from shared.model import AttemptState, Node, Vm
from shared.records.standbys import Standby, StandbySeries

log = logging.getLogger("controlplane.reconcilers.standby.placement")

# Checking a VM that needs nothing takes some ten microseconds; the next pass resumes after this
# many.
CHECKS_MAX = 1000
# A search scans every node.
SEARCH_AGAIN = timedelta(seconds=15)
# In a full cluster, every VM with a standby waits for a better node: one of them searches in this
# time.
SEARCH_INTERVAL = timedelta(seconds=1)


class PlaceStandbys:
    name = "standbys"
    period_s = 1.0

    def __init__(self, term: TermParts, capacity: Capacity, tasks: asyncio.TaskGroup) -> None:
        self._term = term
        self._capacity = capacity
        self._rules = PlacementRules(term.state)
        self._refusals = StartRefusals(term, capacity, self._rules)
        self._since = term.clock.now()
        self._round: deque[str] = deque()
        # By VM: the earliest time of the next search for a node.
        self._searched: dict[str, datetime] = {}
        # The same for a VM whose copies may stay on a node that could not start it.
        self._paced: dict[str, datetime] = {}
        self._disks = DiskChecks(term, tasks)
        # VMs whose node is listing their pools. A round may take longer than the answer is valid.
        self._asked: set[str] = set()

    async def reconcile(self) -> None:
        state, now = self._term.state, self._term.clock.now()
        if is_recovering(state.cluster()):
            return
        if is_shut_down(state.cluster()):
            self._since = now  # A node's outage counts from the start.
            return
        self._searched = {vm_id: until for vm_id, until in self._searched.items() if until > now}
        self._paced = {vm_id: until for vm_id, until in self._paced.items() if until > now}
        standbys: dict[str, list[Standby]] = defaultdict(list)
        # By their VM, or else by their tenant: each of a thousand VMs may have its own.
        candidates: dict[str, list[Standby]] = defaultdict(list)
        for stored in state.all_of(Standby):
            standbys[stored.record.tenant].append(stored.record)
            candidates[stored.record.vm or stored.record.tenant].append(stored.record)
        if not self._round:
            covered = {vm_id for tenant in standbys for vm_id in state.vm_ids_of(tenant)}
            copied = {stored.record.vm for stored in state.all_of(StandbySeries)}
            self._round.extend(sorted(covered | copied))
        await self._refusals.check_next()
        asked, self._asked = sorted(self._asked), set()
        turn = (self._round.popleft() for _ in range(min(CHECKS_MAX, len(self._round))))
        for vm_id in chain(asked, turn):
            try:
                await self._reconcile_vm(vm_id, standbys, candidates)
            except (Conflict, NotFound) as changed:
                log.info("the standby of %s will be checked again: %s", vm_id, changed)

    async def _reconcile_vm(
        self, vm_id: str, standbys: dict[str, list[Standby]], candidates: dict[str, list[Standby]]
    ) -> None:
        state, submit = self._term.state, self._term.applier.submit
        for each in state.standby_series_of(vm_id):
            if each.node and each.node not in state.nodes:
                await submit(ForgetSeries(series_id=each.id))
        vm, series = state.find(Vm, vm_id), state.standby_series_of(vm_id)
        if vm is not None and (vm.status.unproven is not None or is_arriving(vm)):
            return
        node = None if vm is None else state.find(Node, vm.status.node or "")
        standby = None if vm is None else standby_of(candidates[vm.id] or candidates[vm.tenant], vm)
        if vm is None or node is None or standby is None or why_without_copies(vm, node):
            standby = None
            live = [each for each in series if not each.deleting]
            # The copies may be all that is left of a VM whose node does not answer, or dies before
            # a disk has reached the shared pool that the record names. A release may still fail.
            is_changing = vm is not None and (disks_change(vm) or is_being_released(vm))
            may_retire = not is_changing and (node is None or node.unreachable_since is None)
            if live and may_retire and self._has_disks(vm_id):
                seen = tuple(standbys.get(live[0].tenant, ()))
                with contextlib.suppress(AutomationOnHold):
                    await submit(RetireSeries(vm_id=vm_id, seen=seen))
        elif not node.is_off and vm.status.migration is None:
            await self._follow(standby, vm, node, present_series(series))
        if vm is not None and node is not None:
            await self._note_restart(standby, vm, node)

    def _has_disks(self, vm_id: str) -> bool:
        if (obstacle := self._disks.obstacle(vm_id)) == ASKING:
            self._asked.add(vm_id)
        elif obstacle:
            log.debug("the standby copies of %s are kept: %s", vm_id, obstacle)
        return not obstacle

    async def _follow(
        self, standby: Standby, vm: Vm, node: Node, series: StandbySeries | None
    ) -> None:
        """Place a VM's copies, move them to a better node, or reserve space for its disks."""
        there = None if series is None else self._term.state.find(Node, series.node)
        if series is None or there is None:
            await self._search(standby, vm, node, None, "")
            return
        why = self._why_unfit(standby, series, node, there)
        refusal = None if why else self._refusals.lasting(vm.id, there.id)
        if refusal is not None and is_forbidden(refusal):
            why = f"it may not use the standby node ({refusal.message})"
        is_second_best = standby.node not in ("", there.id, node.id) or (
            not standby.node and share_rack(node.labels, there.labels)
        )
        may_improve = (refusal or is_second_best) and not is_awaited(there)
        if (why or may_improve) and await self._search(standby, vm, node, there, why):
            return
        if series.problem and not why and series.copies and lacks_nothing(series.copies[-1], vm):
            # No further transfer comes that would clear it.
            await self._term.applier.submit(NoteProblem(series_id=series.id, why=""))
        disks = disks_to_copy(standby, vm, node, series.disks)
        if (disks, standby.id) == (series.disks, series.standby):
            return
        reserve = ReserveDisks(
            series_id=series.id,
            standby_id=standby.id,
            disks=disks,
            check=self._capacity.check_capacity,
        )
        try:
            await self._term.applier.submit(reserve)
        except Conflict as refusal:
            why = f"its disks have grown: {refusal}"
            await self._search(standby, vm, node, there, why)

    def _why_unfit(self, standby: Standby, series: StandbySeries, own: Node, node: Node) -> str:
        """Return why a VM's copies have to leave a node, or their pool; empty if they can stay."""
        unheard = node.unreachable_since
        if node.id == own.id:
            return "the VM is on its standby node"
        if node.is_off:
            return "the standby node is off"
        if is_awaited(node):
            return ""
        if unheard and self._term.clock.now() - max(unheard, self._since) > OUTAGE_GRACE:
            return "the standby node is unreachable"
        if node.cordoned and self._is_drained(node):
            return "the standby node is drained"
        if standby.pool and any(disk.pool != standby.pool for disk in series.disks):
            return f"its copies are not in pool {standby.pool}"
        return ""

    def _is_drained(self, node: Node) -> bool:
        """Return whether a cordoned node's guests are leaving it, or have left."""
        state = self._term.state
        sagas = (state.operations[each].record.saga for each in state.operation_ids_on(node.id))
        attempts = (stored.record.status.attempt for stored in state.vms_on(node.id))
        return any(isinstance(saga, DrainJournal) for saga in sagas) or not any(
            attempt is not None
            and attempt.node == node.id
            and attempt.state is not AttemptState.ENDED
            for attempt in attempts
        )

    async def _search(
        self, standby: Standby, vm: Vm, own: Node, present: Node | None, why: str
    ) -> bool:
        """Search for a node, and return whether the copies go there from now on.

        ``why`` they cannot stay on the ``present`` one; if that is empty, only a better one counts:
        one that could start the VM, and is the wished one or in another rack unless the present
        one could not.
        """
        if vm.id in self._searched or not self._term.sessions.trusts(own.id):
            return False
        refused = None if present is None or why else self._refusals.lasting(vm.id, present.id)
        if refused is not None and vm.id in self._paced:
            return False
        disks = disks_to_copy(standby, vm, own, ())
        self._rules.refresh()
        excluded = "" if refused is None else refused.node
        search = node_search(self._term.state, self._rules, standby, vm, excluded)
        planner = self._capacity.planner()
        place = await self._term.offload(lambda: search(planner))
        found, refusal = place.node, place.why
        if found is not None and present is not None and not why:
            is_apart = not standby.node and not share_rack(own.labels, found.labels)
            is_better = refused is not None or found.id == standby.node or is_apart
            found = found if is_better and place.can_start else None
        if found is not None:
            command = PlaceSeries(
                vm_id=vm.id,
                standby_id=standby.id,
                node_id=found.id,
                disks=disks,
                check=self._capacity.check_capacity,
            )
            try:
                await self._term.applier.submit(command)
                return True
            except Conflict as conflict:
                refusal = str(conflict)
        self._searched[vm.id] = self._term.clock.now() + SEARCH_AGAIN
        if refused is not None:
            self._paced[vm.id] = self._term.clock.now() + SEARCH_INTERVAL * len(self._refusals)
        if why or present is None:
            why = f"{why}, and {refusal}" if why else refusal
            await self._term.applier.submit(
                NoteUnplaced(vm_id=vm.id, standby_id=standby.id, why=why)
            )
        return False

    async def _note_restart(self, standby: Standby | None, vm: Vm, node: Node) -> None:
        """Keep in a VM's record where it would start unasked: fencing and capacity go by that."""
        state, node_id = self._term.state, ""
        series = [each for each in state.standby_series_of(vm.id) if each.node != node.id]
        if not why_not_by_itself(standby, vm, node, series, self._term.clock.now()):
            there = state.find(Node, usable_copies(series)[-1].series.node)
            # No node is switched off for a standby that cannot start.
            if there is not None and (node.is_off or there.unreachable_since is None):
                refusal = self._refusals.lasting(vm.id, there.id)
                node_id = "" if refusal is not None and is_forbidden(refusal) else there.id
        if node_id != vm.status.standby_on:
            await self._term.applier.submit(NoteStandbyNode(vm_id=vm.id, node_id=node_id))

"""Binds VMs that should run to nodes, and records the reason when none fits.

The VMs of a pass are planned one after the other, the most important and oldest first, and bound
together. One that fits nowhere is tried again when something has changed that could help it.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from datetime import datetime, timedelta

from msgspec import Struct

from controlplane.commands.restored import RECOVERING, is_recovering
from controlplane.commands.transaction import Author
from controlplane.commands.vm.attempts import BindVm, NotePlacement
from controlplane.reconcilers.batching import submit_each, submit_together
from controlplane.reconcilers.placement.capacity import Capacity
from controlplane.reconcilers.term_parts import TermParts
from controlplane.rules.masks import PlacementRules
from controlplane.scheduler.planner import Placement, Planner
from controlplane.scheduler.request import Ruled, request_of
from controlplane.scheduler.spare import SpareCapacity
from controlplane.telemetry.exporter import Metrics
from shared.derived.vm_properties import HELD_BACK, PLACED, condition
from shared.errors import NotFound, NovacronError, StateConflict
from shared.model import Vm
from shared.parts.placement_policies import SpareNodes
from shared.runtime.tracing import fields_of

log = logging.getLogger(__name__)

# Bounds a pass to a tenth of a second of planning.
PLACEMENTS_PER_PASS_MAX = 1000
# In 20 ms; more would be written late.
PLANNED_TOGETHER = 200
# Also without a change that is known to help.
RETRY_AFTER = timedelta(minutes=1)
RECHECK_AFTER = timedelta(seconds=5)
# To try a VM again takes a twentieth of this.
PAUSE_FOR_EACH = timedelta(milliseconds=1)


class _Refused(Struct, frozen=True):
    """What was tried in vain: a VM, in a state of the cluster, in a pass and at a time."""

    vm: Vm
    relief: int
    pass_number: int
    at: datetime


class PlaceVms:
    name = "placement"
    period_s = 5.0

    def __init__(self, term: TermParts, capacity: Capacity, metrics: Metrics) -> None:
        self._term = term
        self._capacity = capacity
        self._metrics = metrics

        self._refused: dict[str, _Refused] = {}
        self._rules = PlacementRules(term.state)
        self._spare = SpareCapacity()
        self._pass_number = 0
        # State and time of the last scan of waiting VMs: none can be placed until the state
        # changes.
        self._seen: tuple[object, ...] = ()
        self._seen_at = term.clock.now()

    async def reconcile(self) -> None:
        # Also when no VM waits, so that changes do not pile up.
        await self._capacity.catch_up(self._term.offload)
        recovers = is_recovering(self._term.state.cluster())
        seen = (self._capacity.reliefs, self._term.state.unbound_changes, recovers)
        now = self._term.clock.now()
        if seen == self._seen and timedelta() <= now - self._seen_at < RECHECK_AFTER:
            return
        self._seen, self._seen_at = seen, now
        waiting = [
            self._term.state.vms[vm_id].record for vm_id in self._term.state.vm_ids_to_place()
        ]
        if recovers:
            notes = [NotePlacement(vm_id=vm.id, message=RECOVERING) for vm in waiting]
            await submit_together(self._term.applier, notes)
            return
        vms = self._next_candidates(waiting, now)
        if vms:
            await self._place(vms)

    async def _place(self, vms: list[Vm]) -> None:
        """Plan some VMs while the ones before them are written."""
        planner, reliefs = self._capacity.planner(), [self._capacity.relief(vm) for vm in vms]
        self._rules.refresh()
        self._pass_number += 1
        # The spare capacity check needs all VMs as they were before any of these was placed.
        spares = planner.snapshot.settings.spare_nodes is SpareNodes.REFUSE
        together = len(vms) if spares else PLANNED_TOGETHER
        failures: list[tuple[Vm, NovacronError]] = []
        recording: asyncio.Task[list[tuple[Vm, NovacronError]]] | None = None
        try:
            for start in range(0, len(vms), together):
                part = slice(start, start + together)
                placements = await self._plan(planner, vms[part], reliefs[part])
                if recording is not None:
                    failures += await recording
                planned = vms[start : start + len(placements)]
                recording = asyncio.create_task(self._record(planned, placements))
            if recording is not None:
                failures += await recording
        finally:
            if recording is not None:
                recording.cancel()
        if failures:
            # Others were refused beside a VM that has no place after all.
            self._refused.clear()
            self._seen = ()
        for vm, failure in failures:
            if not isinstance(failure, StateConflict | NotFound):
                raise failure
            # The user or the node has changed something meanwhile.
            log.info("no node was chosen for %s: %s", vm.name, failure, extra=self._about(vm))

    async def _plan(self, planner: Planner, vms: list[Vm], reliefs: list[int]) -> list[Placement]:
        began_s = asyncio.get_running_loop().time()
        placements = await self._term.offload(self._planning_job(planner, vms))
        each_s = (asyncio.get_running_loop().time() - began_s) / len(vms)
        if len(placements) < len(vms):
            self._seen = ()
            vms, reliefs = vms[: len(placements)], reliefs[: len(placements)]
        now = self._term.clock.now()
        for vm, placement, relief in zip(vms, placements, reliefs, strict=True):
            self._metrics.placement(each_s, placement.refusals)
            if placement.node is None:
                self._refused[vm.id] = _Refused(vm, relief, self._pass_number, now)
        return placements

    def _planning_job(self, planner: Planner, vms: list[Vm]) -> Callable[[], list[Placement]]:
        """Return the work of a pass, for a thread; the last VMs may be left for the next pass."""
        ruled = self._rules.applied
        if planner.snapshot.settings.spare_nodes is not SpareNodes.REFUSE:
            return lambda: _place_all(planner, vms, ruled)
        nodes = [stored.record for stored in self._term.state.nodes.values()]
        others = [stored.record for stored in self._term.state.vms.values()]
        return lambda: self._spare.place(planner, vms, nodes, others, ruled)

    def _next_candidates(self, waiting: list[Vm], now: datetime) -> list[Vm]:
        """Return the VMs to try, so that those that fit nowhere do not starve the others."""
        known = {vm.id: self._refused[vm.id] for vm in waiting if vm.id in self._refused}
        self._refused = known
        vms = [vm for vm in waiting if self._may_fit(vm, now)]
        if len(vms) > PLACEMENTS_PER_PASS_MAX:
            self._seen = ()
            # The others first, then those whose last turn is the longest ago.
            refused_in = {vm_id: refused.pass_number for vm_id, refused in known.items()}
            vms.sort(key=lambda vm: (refused_in.get(vm.id, 0), -vm.spec.ha.priority, vm.id))
        else:
            vms.sort(key=lambda vm: (-vm.spec.ha.priority, vm.id))
        return vms[:PLACEMENTS_PER_PASS_MAX]

    def _may_fit(self, vm: Vm, now: datetime) -> bool:
        """Whether a VM is new, or has changed, or something that could help it has."""
        refused = self._refused.get(vm.id)
        if refused is None or _placement_inputs(refused.vm) != _placement_inputs(vm):
            return True
        waited = now - refused.at
        if not timedelta() <= waited < RETRY_AFTER:  # The clock may have been put back.
            return True
        if refused.relief == self._capacity.relief(vm):
            return False
        # The more VMs wait in vain, the rarer they are tried: where something is always given back,
        # this loop would do nothing else.
        is_due = waited >= len(self._refused) * PAUSE_FOR_EACH
        if not is_due:
            self._seen = ()
        return is_due

    async def _record(
        self, vms: list[Vm], placements: list[Placement]
    ) -> list[tuple[Vm, NovacronError]]:
        """Write where VMs go, or why they wait; return those for which that has failed."""
        by = Author("leader")
        commands = [
            self._note(vm, placement)
            if placement.node is None
            else BindVm(vm_id=vm.id, node_id=placement.node, by=by, check=self._capacity.check)
            for vm, placement in zip(vms, placements, strict=True)
        ]
        results = await submit_each(self._term.applier, commands)
        return [
            (vm, result)
            for vm, result in zip(vms, results, strict=True)
            if isinstance(result, NovacronError)
        ]

    def _note(self, vm: Vm, placement: Placement) -> NotePlacement:
        """Return the command that records why a VM waits, and log a new reason."""
        note, known = _note_of(vm, placement), condition(vm, PLACED)
        if known is None or known.message != note.message:
            log.info("%s is waiting for a node: %s", vm.name, note.message, extra=self._about(vm))
        return note

    def _about(self, vm: Vm) -> dict[str, str]:
        """Return the log fields of a line about a VM."""
        return {"vm": vm.id, **fields_of(self._term.state.newest_operation_on(vm.id))}


def _placement_inputs(vm: Vm) -> tuple[object, ...]:
    """Return the parts of a waiting VM that decide where it fits."""
    return vm.spec, vm.ports, vm.tenant, vm.status.leftovers, vm.status.kept_gib


def _note_of(vm: Vm, placement: Placement) -> NotePlacement:
    if not placement.held_back:
        return NotePlacement(vm_id=vm.id, message=placement.reason())
    known = condition(vm, PLACED)
    was_held_back = known is not None and known.reason == HELD_BACK
    # Figures that it was told before stay: each change of them would be a write.
    message = known.message if known is not None and was_held_back else placement.held_back
    return NotePlacement(vm_id=vm.id, message=message, reason=HELD_BACK)


def _place_all(planner: Planner, vms: list[Vm], ruled: Ruled) -> list[Placement]:
    """Place VMs in order, each beside the ones before it."""
    return [planner.assign(ruled(vm, request_of(vm))) for vm in vms]

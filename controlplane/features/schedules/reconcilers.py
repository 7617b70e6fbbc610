"""Begins the runs of schedules at their times, and takes their steps a few VMs at a time."""

from __future__ import annotations

import asyncio
from collections import Counter
from datetime import datetime

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.preconditions import Conditional
from controlplane.commands.restored import is_recovering
from controlplane.commands.schedule_marks import EARLY_MAX
from controlplane.features.schedules.commands.schedules import (
    LISTED_VMS_MAX,
    BeginRun,
    NoteProgress,
)
from controlplane.features.schedules.commands.steps import Action, Planner, Step, TakeStep
from controlplane.features.schedules.commands.times import next_times
from controlplane.features.schedules.services.selection import VMS_PER_SLICE, selected_vms
from controlplane.reconcilers.term_parts import TermParts
from shared.errors import Conflict, NotFound, ValidationFailed
from shared.model import Vm
from shared.records.vm_schedules import VmSchedule

STARTS_AT_ONCE = 20
# Submitted together; the applier decides them without a pause.
STEPS_PER_COMMIT = 10
# For each schedule and pass, so that a large run does not delay the others.
STEPS_PER_PASS = 200
# After a step was refused.
RETRY_S = 10.0
# A clock that returns sooner from an earlier time was not corrected, and nothing is undone.
CORRECTED_AFTER_S = 60.0

# Counts the steps in progress, by their action and their schedule or node.
Slots = Counter[tuple[Action, str]]


class _Entry(Struct, gc=False):
    """A remaining VM of a run; ``obstacle`` is the plan's, or else the last ``refusal``."""

    vm_id: str
    taken: Step | None = None
    obstacle: str = ""
    refusal: str = ""
    retry_s: float = 0.0


class RunSchedules:
    """Its memory only saves time: a new leader derives the same steps from the records."""

    name = "schedules"
    period_s = 1.0

    def __init__(self, term: TermParts) -> None:
        self._term = term
        # By schedule id: the record for which the next time was computed, and that time.
        self._next: dict[str, tuple[VmSchedule, datetime | None]] = {}
        # By schedule id: the time of its open run, and the remaining VMs in their order.
        self._queues: dict[str, tuple[datetime, list[_Entry]]] = {}
        # By schedule id: since when the clock has been before its last time, on the loop's clock.
        self._early_since_s: dict[str, float] = {}

    async def reconcile(self) -> None:
        state = self._term.state
        if not (state.count(VmSchedule) or self._next) or is_recovering(state.cluster()):
            return
        if not self._term.applier.trusts_clock(self._term.clock.now()):
            return
        ids = sorted(stored.record.id for stored in state.all_of(VmSchedule))
        for gone in self._next.keys() - ids:
            del self._next[gone]
            self._early_since_s.pop(gone, None)
            self._queues.pop(gone, None)
        # All runs begin first, since a later one overrides an earlier one of another schedule.
        for schedule_id in ids:
            await self._begin_if_due(schedule_id)
        slots = Slots()
        for schedule_id in ids:
            schedule = state.find(VmSchedule, schedule_id)
            if schedule is not None and schedule.run is not None and schedule.run.is_open:
                await self._advance(schedule, slots)
            else:
                self._queues.pop(schedule_id, None)

    async def _begin_if_due(self, schedule_id: str) -> None:
        schedule, now = self._term.state.find(VmSchedule, schedule_id), self._term.clock.now()
        if schedule is None:
            return
        known, at = self._next.get(schedule_id, (None, None))
        if known is not schedule:
            due = next(next_times(schedule, schedule.after), None)
            at = None if due is None else due.at
            self._next[schedule_id] = schedule, at
            await asyncio.sleep(0)
        if (at is not None and at <= now) or self._was_early(schedule, now):
            unserved = await self._unserved(schedule)
            await self._term.applier.submit(BeginRun(schedule_id=schedule_id, unserved=unserved))

    async def _unserved(self, schedule: VmSchedule) -> tuple[str, ...]:
        """Return the VMs for which a schedule's run has yet to take a snapshot."""
        run, state = schedule.run, self._term.state
        if run is None or not (schedule.snapshot and run.is_open):
            return ()
        at, queue = self._queues.get(schedule.id, (None, []))
        planner, unserved = Planner(state, schedule, self._term.clock.now()), []
        for count, entry in enumerate(
            queue if at == run.at else await self._new_queue(schedule), 1
        ):
            vm = state.find(Vm, entry.vm_id)
            if vm is not None and planner.lacks_snapshot(vm) and planner.step(vm) is not None:
                unserved.append(vm.id)
            if count % VMS_PER_SLICE == 0:
                await asyncio.sleep(0)
        return tuple(unserved)

    def _was_early(self, schedule: VmSchedule, now: datetime) -> bool:
        """Return whether the clock has stayed before the time of the schedule's last run."""
        if schedule.after <= now + EARLY_MAX:
            self._early_since_s.pop(schedule.id, None)
            return False
        now_s = asyncio.get_running_loop().time()
        return now_s - self._early_since_s.setdefault(schedule.id, now_s) >= CORRECTED_AFTER_S

    async def _advance(self, schedule: VmSchedule, slots: Slots) -> None:
        run, state = schedule.run, self._term.state
        assert run is not None, "only a run advances"
        planner = Planner(state, schedule, self._term.clock.now())
        if not planner.is_due:
            return
        at, queue = self._queues.get(schedule.id, (None, []))
        if planner.has_lapsed:
            queue = []
        elif at != run.at:
            queue = await self._new_queue(schedule)
        queue, steps = await self._plan(schedule, planner, queue, slots)
        self._queues[schedule.id] = run.at, queue
        for first in range(0, len(steps), STEPS_PER_COMMIT):
            together = steps[first : first + STEPS_PER_COMMIT]
            await asyncio.gather(*(self._take(schedule, entry, step) for entry, step in together))
        blocked = [entry for entry in queue if entry.obstacle][:LISTED_VMS_MAX]
        waiting = {entry.vm_id: entry.obstacle for entry in blocked}
        left = (state.find(Vm, entry.vm_id) for entry in queue if entry.vm_id in run.missed)
        missed = {vm.id: run.missed[vm.id] for vm in left if vm and planner.lacks_snapshot(vm)}
        noted = replace(run, waiting=waiting, swept=len(blocked) == len(queue), missed=missed)
        if noted != run:
            await self._term.applier.submit(NoteProgress(schedule_id=schedule.id, run=noted))

    async def _new_queue(self, schedule: VmSchedule) -> list[_Entry]:
        """Return a run's VMs by priority, after those that have missed the last run.

        One that gets the labels later waits for the next run.
        """
        run = schedule.run
        if run is not None and run.swept:
            return [_Entry(vm_id) for vm_id in run.waiting]
        missed = {} if run is None else run.missed
        by_priority: dict[tuple[bool, int], list[_Entry]] = {}
        async for vm in selected_vms(self._term.state, schedule):
            rank = vm.id not in missed, -vm.spec.ha.priority
            by_priority.setdefault(rank, []).append(_Entry(vm.id))
        return [entry for priority in sorted(by_priority) for entry in by_priority[priority]]

    async def _plan(
        self, schedule: VmSchedule, planner: Planner, queue: list[_Entry], slots: Slots
    ) -> tuple[list[_Entry], list[tuple[_Entry, Step]]]:
        """Return the remaining queue, and the steps to take now.

        VMs that occupy slots move to the front, so that the next pass counts them first.
        """
        active, rest, steps = list[_Entry](), list[_Entry](), list[tuple[_Entry, Step]]()
        now_s = asyncio.get_running_loop().time()
        for position, entry in enumerate(queue):
            if len(steps) >= STEPS_PER_PASS or slots[Action.START, schedule.id] >= STARTS_AT_ONCE:
                return [*active, *rest, *queue[position:]], steps
            if position % VMS_PER_SLICE == 0:
                await asyncio.sleep(0)
            vm = self._term.state.find(Vm, entry.vm_id)
            step = None if vm is None else planner.step(vm)
            # Below schema level 7, a node's refusal is not recorded: the next run deletes again.
            if vm is None or step is None or (step.snapshot_id and step == entry.taken):
                continue
            entry.obstacle = step.obstacle or entry.refusal
            entry.taken = None if step.obstacle else entry.taken
            is_on_disks = step.action in (Action.TAKE_SNAPSHOT, Action.DELETE_SNAPSHOT)
            slot = step.action, (vm.status.node or "") if is_on_disks else schedule.id
            waits = step.obstacle or now_s < entry.retry_s
            if not step.in_progress and (waits or (is_on_disks and slots[slot])):
                rest.append(entry)
                continue
            slots[slot] += 1
            active.append(entry)
            if not step.in_progress:
                steps.append((entry, step))
        return [*active, *rest], steps

    async def _take(self, schedule: VmSchedule, entry: _Entry, step: Step) -> None:
        command = TakeStep(schedule_id=schedule.id, vm_id=entry.vm_id, step=step)
        try:
            # ``Conditional`` applies the tenant's quota, as to a user's request.
            await self._term.applier.submit(Conditional(command=command))
        except (Conflict, NotFound, ValidationFailed) as error:
            entry.obstacle = entry.refusal = str(error)
            entry.retry_s = asyncio.get_running_loop().time() + RETRY_S
        else:
            entry.taken, entry.obstacle, entry.refusal = step, "", ""

"""Creates, changes and deletes schedules, and begins their runs."""

from __future__ import annotations

from datetime import datetime
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.resources.library import change_named, delete_named, make_named
from controlplane.commands.restored import RECOVERING, is_recovering
from controlplane.commands.schedule_marks import EARLY_MAX
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, TOPOLOGY_LEVEL, has_level, require_level
from controlplane.features.schedules.commands.times import last_time
from controlplane.features.vm_groups.commands.groups import (
    SetPeak,
    admit_member,
    peak_schedules,
    size_max,
)
from shared.errors import StateConflict
from shared.model import Vm
from shared.records.vm_groups import VmGroup
from shared.records.vm_schedules import ScheduledAction, ScheduleRun, VmSchedule

SCHEDULES_MAX = 500
# They are deleted with their group, in one transaction.
PEAKS_MAX = 20
# Of the VM ids in a schedule's record: the skipped ones, and those that wait.
LISTED_VMS_MAX = 200


class CreateSchedule(Struct, frozen=True, kw_only=True, tag="create_schedule"):
    """Returns the schedule's id. Raises NameTaken, NotFound, StateConflict, UpgradeUnfinished."""

    schedule: VmSchedule
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, TOPOLOGY_LEVEL, "schedules")
        if transaction.count(VmSchedule) >= SCHEDULES_MAX:
            raise StateConflict(
                f"the cluster has {SCHEDULES_MAX} schedules, the maximum: delete one"
            )
        if self.schedule.vm_group is not None:
            group = transaction.resource(VmGroup, self.schedule.vm_group)
            if group.deleting:
                raise StateConflict(f"VM group {group.name!r} is being deleted")
            if len(peak_schedules(transaction, group.id)) >= PEAKS_MAX:
                raise StateConflict(
                    f"{group.name!r} has {PEAKS_MAX} schedules, the maximum: delete one"
                )
        schedule = _from_now(replace(self.schedule, after=transaction.now), transaction.now)
        _admit_peak(transaction, schedule, 0, self.by)
        schedule_id = make_named(transaction, schedule, self.by)
        _update_peak(transaction, schedule)
        return schedule_id


class ChangeSchedule(Struct, frozen=True, kw_only=True, tag="change_schedule"):
    """Gives a schedule the settings of ``changed``, and returns its id.

    Raises NotFound; StateConflict if it has other settings than ``changed`` was derived from.
    """

    changed: VmSchedule
    by: Author

    def decide(self, transaction: Transaction) -> str:
        stored = transaction.resource(VmSchedule, self.changed.id)
        if stored.updated_at != self.changed.updated_at:
            raise StateConflict(f"{stored.name!r} has just been changed: repeat the request")
        progress: dict[str, Any] = {"after": stored.after, "run": stored.run, "skips": stored.skips}
        changed = replace(self.changed, **progress)
        if changed != stored:
            _admit_peak(transaction, changed, _peak_size(stored), self.by)
            change_named(transaction, "schedule", _from_now(changed, transaction.now), self.by)
            _update_peak(transaction, changed)
        return stored.id


class SkipVms(Struct, frozen=True, kw_only=True, tag="skip_scheduled_vms"):
    """Leaves VMs out of the next run, or takes that back. Raises NotFound, StateConflict."""

    schedule_id: str
    vm_ids: tuple[str, ...]
    undo: bool = False
    by: Author

    def decide(self, transaction: Transaction) -> str:
        schedule = transaction.resource(VmSchedule, self.schedule_id)
        skips = {vm_id for vm_id in schedule.skips if transaction.find(Vm, vm_id) is not None}
        skips = skips - {*self.vm_ids} if self.undo else skips | {*self.vm_ids}
        if len(skips) > LISTED_VMS_MAX:
            raise StateConflict(
                f"a schedule skips at most {LISTED_VMS_MAX} VMs: leave out the whole day instead "
                f"(novacron schedule set {schedule.name} --except DATE)"
            )
        skipping = replace(schedule, skips=tuple(sorted(skips)))
        return change_named(transaction, "schedule", skipping, self.by)


class DeleteSchedule(Struct, frozen=True, kw_only=True, tag="delete_schedule"):
    """Returns the schedule's id. Raises NotFound."""

    schedule_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        schedule = transaction.resource(VmSchedule, self.schedule_id)
        delete_named(transaction, schedule, self.by)
        _update_peak(transaction, schedule)
        return schedule.id


class BeginRun(Struct, frozen=True, kw_only=True):
    """Begins the run for the latest time that has come, unless it has had one.

    That ends the previous run. After a correction of the clock, it begins the run that undoes what
    was done too early. ``unserved`` are the VMs that got no snapshot in the previous run. Raises
    NotFound, StateConflict.
    """

    schedule_id: str
    unserved: tuple[str, ...] = ()

    def decide(self, transaction: Transaction) -> None:
        if is_recovering(transaction.cluster()):
            raise StateConflict(RECOVERING)
        schedule, now = transaction.resource(VmSchedule, self.schedule_id), transaction.now
        if schedule.after > now + EARLY_MAX:
            schedule = _from_now(replace(schedule, after=now, run=None), now)
            if schedule.is_for_power and has_level(transaction, REVIEW_LEVEL):
                schedule = replace(schedule, run=_undoing_run(schedule, now))
        elif (due := last_time(schedule, now)) is not None and due.at > schedule.after:
            is_peak = schedule.vm_group is not None
            run = ScheduleRun(action=due.action, at=due.at, skipped=schedule.skips, swept=is_peak)
            if schedule.run is not None and has_level(transaction, REVIEW_LEVEL):
                run = _with_misses(run, schedule.run, self.unserved)
            schedule = replace(schedule, after=due.at, run=run, skips=())
        else:
            return
        transaction.put(schedule)
        _update_peak(transaction, schedule)


class NoteProgress(Struct, frozen=True, kw_only=True):
    """Records which VMs a run still waits for, unless another run has begun."""

    schedule_id: str
    run: ScheduleRun

    def decide(self, transaction: Transaction) -> None:
        schedule = transaction.find(VmSchedule, self.schedule_id)
        if schedule is not None and schedule.run is not None and schedule.run.at == self.run.at:
            transaction.put(replace(schedule, run=self.run))


def _with_misses(run: ScheduleRun, previous: ScheduleRun, unserved: tuple[str, ...]) -> ScheduleRun:
    """Return a new run that counts the misses of the previous one, and has their reasons."""
    longest_first = sorted(unserved, key=lambda vm_id: -previous.missed.get(vm_id, 0))
    missed = {vm_id: previous.missed.get(vm_id, 0) + 1 for vm_id in longest_first[:LISTED_VMS_MAX]}
    waiting = {vm_id: why for vm_id, why in previous.waiting.items() if vm_id in missed}
    return replace(run, missed=missed, waiting=waiting)


def _undoing_run(schedule: VmSchedule, now: datetime) -> ScheduleRun:
    """Return the run after a correction of the clock; its action is the one that is in force."""
    due = last_time(schedule, now) if schedule.start else None
    return ScheduleRun(action=due.action if due else ScheduledAction.START, at=now, undoes=True)


def _from_now(schedule: VmSchedule, now: datetime) -> VmSchedule:
    """Return a schedule that makes up for no earlier time. A peak in progress applies at once."""
    schedule = replace(schedule, after=max(schedule.after, now))
    if schedule.vm_group is None:
        return schedule
    due = last_time(schedule, schedule.after)
    return replace(schedule, run=due and ScheduleRun(action=due.action, at=due.at, swept=True))


def _peak_size(schedule: VmSchedule) -> int:
    return schedule.peak_min or 0


def _admit_peak(transaction: Transaction, schedule: VmSchedule, before: int, by: Author) -> None:
    """Apply the admission rules to a group that may now have more members."""
    group = transaction.find(VmGroup, schedule.vm_group or "")
    if group is not None and _peak_size(schedule) > max(before, size_max(group)):
        admit_member(transaction, group, by)


def _update_peak(transaction: Transaction, changed: VmSchedule) -> None:
    """Give a schedule's VM group the highest minimum of its peaks that are in progress."""
    if changed.vm_group is not None:
        peaks = (
            (schedule.peak_min or 0, schedule.name)
            for schedule in peak_schedules(transaction, changed.vm_group)
            if schedule.run is not None and schedule.run.action is ScheduledAction.BEGIN_PEAK
        )
        peak, name = max(peaks, default=(0, ""))
        SetPeak(group_id=changed.vm_group, peak=peak, schedule=name).decide(transaction)

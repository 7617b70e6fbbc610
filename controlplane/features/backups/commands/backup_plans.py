"""Creates, changes and deletes the plans by which VMs are backed up."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import asdict, replace

from controlplane.commands.resources.library import delete_named, make_named
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import HARDWARE_LEVEL, require_level
from shared.errors import NotFound, StateConflict
from shared.parts.schedules import TimesOfDay, TimeZone, Weekdays, WindowMin
from shared.records.backups import PLANS_MAX, BackupPlan, BackupTarget, Count


class SchedulePatch(Struct, frozen=True, kw_only=True):
    """Omitted or null fields are unchanged."""

    at: TimesOfDay | None = None
    days: Weekdays | None = None
    timezone: TimeZone | None = None
    window_min: WindowMin | None = None


class KeepPatch(Struct, frozen=True, kw_only=True):
    """Omitted or null fields are unchanged."""

    last: Count | None = None
    daily: Count | None = None
    weekly: Count | None = None
    monthly: Count | None = None


class PlanChanges(Struct, frozen=True, kw_only=True):
    """New values of a plan; None keeps the present one. ``targets`` and ``tenants`` are ids."""

    description: str | None = None
    labels: dict[str, str] | None = None
    tenants: tuple[str, ...] | None = None
    targets: tuple[str, ...] | None = None
    schedule: SchedulePatch | None = None
    keep: KeepPatch | None = None
    alarm_h: int | None = None
    verify_days: int | None = None
    boot: bool | None = None
    paused: bool | None = None


class CreateBackupPlan(Struct, frozen=True, kw_only=True, tag="create_backup_plan"):
    """Returns the plan's id. Raises NameTaken, NotFound, StateConflict, UpgradeUnfinished.

    ``plan`` is complete except for its id and its time.
    """

    plan: BackupPlan
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, HARDWARE_LEVEL, "backups")
        if sum(1 for _ in transaction.all_of(BackupPlan)) >= PLANS_MAX:
            raise StateConflict(f"the limit of {PLANS_MAX} backup plans is reached: delete one")
        _check_targets(transaction, self.plan)
        return make_named(transaction, self.plan, self.by)


class ChangeBackupPlan(Struct, frozen=True, kw_only=True, tag="change_backup_plan"):
    """Returns the plan's id. Raises NotFound."""

    plan_id: str
    changes: PlanChanges
    by: Author

    def decide(self, transaction: Transaction) -> str:
        plan = changed_plan(transaction.resource(BackupPlan, self.plan_id), self.changes)
        _check_targets(transaction, plan)
        transaction.put(plan)
        transaction.audit("backup_plan.change", plan.id, self.by)
        transaction.event("backup_plan.changed", plan.id, self.by, name=plan.name)
        return plan.id


class DeleteBackupPlan(Struct, frozen=True, kw_only=True, tag="delete_backup_plan"):
    """Returns the plan's id. Its backups stay until somebody deletes them. Raises NotFound."""

    plan_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        plan = transaction.resource(BackupPlan, self.plan_id)
        return delete_named(transaction, plan, self.by)


def changed_plan(plan: BackupPlan, changes: PlanChanges) -> BackupPlan:
    """Return a plan with its new values."""
    given = _given(changes)
    if changes.schedule is not None:
        given["schedule"] = replace(plan.schedule, **_given(changes.schedule))
    if changes.keep is not None:
        given["keep"] = replace(plan.keep, **_given(changes.keep))
    return replace(plan, **given)


def _given(changes: Struct) -> dict[str, object]:
    return {name: value for name, value in asdict(changes).items() if value is not None}


def _check_targets(transaction: Transaction, plan: BackupPlan) -> None:
    for target in plan.targets:
        if transaction.find(BackupTarget, target) is None:
            raise NotFound(f"backup target {target} was deleted meanwhile")

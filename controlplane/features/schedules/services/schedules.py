"""Creates, changes and deletes schedules, and plans these changes."""

from __future__ import annotations

from typing import Any

from msgspec import UNSET
from msgspec.structs import replace

from controlplane.commands.transaction import Author, Command
from controlplane.commands.upgrade import TOPOLOGY_LEVEL, require_level
from controlplane.features.schedules.commands.schedules import (
    ChangeSchedule,
    CreateSchedule,
    DeleteSchedule,
    SkipVms,
)
from controlplane.features.schedules.commands.steps import selects
from controlplane.features.schedules.schemas import (
    NewSchedule,
    ScheduleList,
    SchedulePlan,
    ScheduleView,
    SkipOrder,
    VmSchedulePatch,
)
from controlplane.features.schedules.services.validation import faults_of
from controlplane.features.schedules.services.views import plan_of, schedule_view
from controlplane.services.context import (
    Context,
    Permission,
    Principal,
    read_permission,
    write_permission,
)
from controlplane.services.dry_run import dry_run
from controlplane.services.operation_starts import check_capacity
from controlplane.services.resources.named_resources import (
    ResourceKind,
    find_item,
    find_seen,
    item_after,
)
from controlplane.services.scope import authorize, needs
from controlplane.services.spec.validation import name_faults
from shared.errors import FieldError, ValidationFailed
from shared.model import Vm
from shared.records.vm_groups import VmGroup
from shared.records.vm_schedules import VmSchedule

# A schedule acts without an account, so its author must be allowed to do the same.
_WRITES = (write_permission(VmSchedule), Permission.VMS_WRITE)


@needs(*_WRITES)
async def create_schedule(context: Context, principal: Principal, new: NewSchedule) -> ScheduleView:
    """Create a schedule and return it; it acts from its next time on.

    Raises Forbidden, ValidationFailed, NameTaken, UpgradeUnfinished, and what committing raises.
    """
    check_capacity(context)
    return await _view_after(context, await context.execute(_creation(context, principal, new)))


@needs(*_WRITES)
async def plan_schedule(context: Context, principal: Principal, new: NewSchedule) -> SchedulePlan:
    """Return what a new schedule would do. Raises what ``create_schedule`` raises."""
    command = _creation(context, principal, new)
    await dry_run(context, command)
    return await plan_of(context, command.schedule)


@needs(*_WRITES)
async def change_schedule(
    context: Context, principal: Principal, reference: str, patch: VmSchedulePatch
) -> ScheduleView:
    """Change a schedule and return it. Raises Forbidden, NotFound, ValidationFailed."""
    before = find_item(context, principal, SCHEDULE_KIND, reference).record
    command = _change(context, principal, before, patch)
    return await _view_after(context, await context.execute(command), before)


@needs(*_WRITES)
async def plan_schedule_change(
    context: Context, principal: Principal, reference: str, patch: VmSchedulePatch
) -> SchedulePlan:
    """Return what a changed schedule would do. Raises what ``change_schedule`` raises."""
    before = find_item(context, principal, SCHEDULE_KIND, reference).record
    return await plan_of(context, _change(context, principal, before, patch).changed, before)


@needs(read_permission(VmSchedule), Permission.VMS_READ)
async def get_plan(context: Context, principal: Principal, reference: str) -> SchedulePlan:
    """Return what a schedule does at its next time. Raises Forbidden, NotFound."""
    return await plan_of(context, find_seen(context, principal, SCHEDULE_KIND, reference).record)


@needs(*_WRITES)
async def skip_vms(
    context: Context, principal: Principal, reference: str, order: SkipOrder
) -> ScheduleView:
    """Leave VMs out of a schedule's next run. Raises Forbidden, NotFound, ValidationFailed."""
    schedule = find_item(context, principal, SCHEDULE_KIND, reference).record
    vm_ids, faults = [], []
    for index, name in enumerate(order.vms):
        vm = context.state.named(Vm, name, schedule.tenant)
        if vm is not None and (order.undo or selects(schedule, vm)):
            vm_ids.append(vm.id)
        else:
            message = f"is no VM of the schedule: see novacron schedule show {schedule.name}"
            faults.append(FieldError(f"/vms/{index}", "not_found", message))
    if faults:
        raise ValidationFailed(tuple(faults))
    by = principal.author
    command = SkipVms(schedule_id=schedule.id, vm_ids=tuple(vm_ids), undo=order.undo, by=by)
    return item_after(context, SCHEDULE_KIND, await context.execute(command))


def _creation(context: Context, principal: Principal, new: NewSchedule) -> CreateSchedule:
    require_level(context.state, TOPOLOGY_LEVEL, "schedules")
    tenant, now, faults = principal.scope.tenant, context.clock.now(), list(name_faults(new.name))
    schedule = VmSchedule(
        id="", tenant=tenant, created_at=now, updated_at=now, after=now, **_given(new)
    )
    if new.vm_group is not None:
        authorize(principal, write_permission(VmGroup))
        if (group := context.state.named(VmGroup, new.vm_group, tenant)) is not None:
            schedule = replace(schedule, vm_group=group.id)
        else:
            message = f"there is no VM group {new.vm_group!r}: see novacron vm-group ls"
            faults.append(FieldError("/vm_group", "not_found", message))
    if faults := faults + faults_of(schedule, now):
        raise ValidationFailed(tuple(faults))
    return CreateSchedule(schedule=schedule, by=principal.author)


def _change(
    context: Context, principal: Principal, schedule: VmSchedule, patch: VmSchedulePatch
) -> ChangeSchedule:
    if schedule.vm_group is not None:
        authorize(principal, write_permission(VmGroup))
    changed = replace(schedule, **_given(patch))
    if faults := faults_of(changed, context.clock.now()):
        raise ValidationFailed(tuple(faults))
    return ChangeSchedule(changed=changed, by=principal.author)


def _given(patch: VmSchedulePatch) -> dict[str, Any]:
    values = ((field, getattr(patch, field)) for field in patch.__struct_fields__)
    return {field: value for field, value in values if value is not UNSET}


async def _view_after(
    context: Context, schedule_id: str, before: VmSchedule | None = None
) -> ScheduleView:
    """Return a schedule with its warnings after a change. Raises DeletedSince."""
    if (schedule := context.state.find(VmSchedule, schedule_id)) is None:
        return item_after(context, SCHEDULE_KIND, schedule_id)
    return (await plan_of(context, schedule, before)).schedule


def _deletion(schedule_id: str, by: Author) -> Command[str]:
    return DeleteSchedule(schedule_id=schedule_id, by=by)


SCHEDULE_KIND = ResourceKind(
    record=VmSchedule,
    item=ScheduleView,
    listing=ScheduleList,
    view=lambda context, stored: schedule_view(context.state, stored.record, context.clock.now()),
    delete=_deletion,
    deletes="Delete a schedule; its snapshots stay, and VMs that it has shut down stay off",
    deletion_needs=Permission.VMS_WRITE,
)

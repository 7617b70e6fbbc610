"""Creates, changes and deletes VM groups, and plans their changes."""

from __future__ import annotations

from collections.abc import AsyncIterator

from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from controlplane.commands.transaction import Author, Command
from controlplane.commands.upgrade import TOPOLOGY_LEVEL, require_level
from controlplane.features.vm_groups.commands.groups import (
    ChangeVmGroup,
    CreateVmGroup,
    DeleteVmGroup,
    RollBackVmGroup,
    count_faults,
    is_same,
)
from controlplane.features.vm_groups.commands.members import ReleaseMember
from controlplane.features.vm_groups.schemas import (
    NewVmGroup,
    ScalingPatch,
    VmGroupList,
    VmGroupPatch,
    VmGroupPlan,
    VmGroupView,
)
from controlplane.features.vm_groups.services.versions import new_member, requested_version
from controlplane.features.vm_groups.services.views import group_view, plan_by_records
from controlplane.services.context import Context, Permission, Principal, write_permission
from controlplane.services.dry_run import dry_run
from controlplane.services.operation_starts import check_capacity
from controlplane.services.placement.plans import plan_create
from controlplane.services.resources.named_resources import ResourceKind, find_item, item_after
from controlplane.services.scope import find_any_vm, needs
from controlplane.services.spec.validation import name_faults
from shared.errors import FieldError, QuotaExceeded, RuleViolated, ValidationFailed
from shared.records.spec_patch import merged
from shared.records.vm_groups import GroupTimes, Scaling, VmGroup

DEFAULT_TARGET_CPU = 60
# A group acts without an account, so its author must be allowed to do the same.
_WRITES = (write_permission(VmGroup), Permission.VMS_WRITE)


@needs(*_WRITES)
async def create_group(context: Context, principal: Principal, new: NewVmGroup) -> VmGroupView:
    """Create a VM group and return it; its members follow.

    Raises Forbidden, ValidationFailed, NameTaken, UpgradeUnfinished, and what committing raises.
    """
    require_level(context.state, TOPOLOGY_LEVEL, "VM groups")
    check_capacity(context)
    tenant, now, faults = principal.scope.tenant, context.clock.now(), list(name_faults(new.name))
    scaling = _scaling(None, new.scaling, faults)
    count = (1 if scaling is None else scaling.min) if new.count is UNSET else new.count
    faults += count_faults(count, scaling)
    requested = requested_version(context, tenant, None, new, faults)
    if faults or requested is None:
        raise ValidationFailed(tuple(faults))
    version, seed = requested
    group = VmGroup(
        id="",
        name=new.name,
        tenant=tenant,
        created_at=now,
        updated_at=now,
        count=count,
        versions=(version,),
        spread=new.spread or "",
        old_first=bool(new.old_first),
        scaling=scaling,
        times=merged(GroupTimes(), new.times),
    )
    group_id = await context.execute(CreateVmGroup(group=group, seed=seed, by=principal.author))
    return item_after(context, VM_GROUP_KIND, group_id)


@needs(*_WRITES)
async def change_group(
    context: Context, principal: Principal, reference: str, patch: VmGroupPatch
) -> VmGroupView:
    """Change a VM group and return it.

    Raises Forbidden, NotFound, StateConflict, ValidationFailed, and what committing raises.
    """
    group = find_group(context, principal, reference)
    command = _change(context, principal, group, patch)
    return item_after(context, VM_GROUP_KIND, await context.execute(command))


@needs(*_WRITES)
async def plan_group_change(
    context: Context, principal: Principal, reference: str, patch: VmGroupPatch
) -> VmGroupPlan:
    """Return what a change would do to the members. Raises what ``change_group`` raises."""
    group = find_group(context, principal, reference)
    command = _change(context, principal, group, patch)
    await dry_run(context, command)
    changed, now = command.applied_to(group), context.clock.now()
    members, planner = plan_by_records(context.state, changed, now)
    removed = [member.vm.name for member in planner.surplus()]
    replaced = [member.vm.name for member in planner.outdated if member.vm.name not in removed]
    view, added = group_view(context.state, changed, now), max(0, planner.missing())
    warnings = list(view.warnings)
    if added or (replaced and not changed.old_first and not removed):
        hint = planner.old_first_hint()
        warnings += [f"{why}{hint}" async for why in _obstacles(context, principal, changed)]
    return VmGroupPlan(
        group=view,
        added=added,
        replaced=tuple(replaced),
        removed=tuple(removed),
        kept=tuple(m.vm.name for m in members if m.kept and planner.is_outdated(m)),
        warnings=tuple(warnings),
    )


async def _obstacles(context: Context, principal: Principal, group: VmGroup) -> AsyncIterator[str]:
    """Yield why a group cannot get one more member now."""
    new = replace(new_member(context, group, group.current), cloud_init=None)
    try:
        plan = await plan_create(context, principal, new)
    except QuotaExceeded as error:
        yield str(error)
        return
    except RuleViolated:
        return  # The group's own command has decided that.
    for reason in plan.vms[0].reasons:
        yield f"one more member does not fit: {reason.message}"


@needs(*_WRITES)
async def roll_back_group(context: Context, principal: Principal, reference: str) -> VmGroupView:
    """Return a VM group to its previous version. Raises Forbidden, NotFound, StateConflict."""
    group = find_group(context, principal, reference)
    command = RollBackVmGroup(group_id=group.id, by=principal.author)
    return item_after(context, VM_GROUP_KIND, await context.execute(command))


@needs(*_WRITES)
async def release_group(context: Context, principal: Principal, reference: str) -> VmGroupView:
    """Delete a VM group and keep its members. Raises Forbidden, NotFound, InUse."""
    group = find_group(context, principal, reference)
    await context.execute(DeleteVmGroup(group_id=group.id, keep_vms=True, by=principal.author))
    released = replace(group, deleting=True, keeps_vms=True)
    return group_view(context.state, released, context.clock.now())


@needs(*_WRITES)
async def release_member(
    context: Context, principal: Principal, reference: str, vm_reference: str
) -> VmGroupView:
    """Make a member an ordinary VM, and return its group.

    Raises Forbidden, NotFound, StateConflict, UpgradeUnfinished, and what committing raises.
    """
    group = find_group(context, principal, reference)
    vm = find_any_vm(context, principal, vm_reference).record
    command = ReleaseMember(group_id=group.id, vm_id=vm.id, by=principal.author)
    return item_after(context, VM_GROUP_KIND, await context.execute(command))


def find_group(context: Context, principal: Principal, reference: str) -> VmGroup:
    return find_item(context, principal, VM_GROUP_KIND, reference).record


def _change(
    context: Context, principal: Principal, group: VmGroup, patch: VmGroupPatch
) -> ChangeVmGroup:
    faults: list[FieldError] = []
    scaling = _scaling(group.scaling, patch.scaling, faults)
    command = ChangeVmGroup(
        group_id=group.id,
        count=None if patch.count is UNSET else patch.count,
        scaling=UNSET if patch.scaling is UNSET else scaling,
        spread=None if patch.spread is UNSET else patch.spread or "",
        old_first=None if patch.old_first is UNSET else patch.old_first,
        times=None if (times := merged(group.times, patch.times)) == group.times else times,
        confirm=patch.confirm,
        base=group.current.number,
        by=principal.author,
    )
    faults += count_faults(command.applied_to(group).count, scaling)
    parts = (patch.template, patch.image, patch.cloud_init, patch.ready)
    if any(part is not UNSET for part in parts):
        requested = requested_version(context, group.tenant, group.current, patch, faults)
        if requested is not None:
            version, seed = requested
            is_update = not is_same(replace(version, ready=group.current.ready), group.current)
            command = replace(
                command, ready=version.ready, version=version if is_update else None, seed=seed
            )
    if faults:
        raise ValidationFailed(tuple(faults))
    return command


def _scaling(
    before: Scaling | None, patch: ScalingPatch | UnsetType | None, faults: list[FieldError]
) -> Scaling | None:
    if patch is UNSET or patch is None:
        return before if patch is UNSET else None
    if before is None and patch.max is UNSET:
        faults.append(FieldError("/scaling/max", "missing", "is required for autoscaling"))
        return None
    return merged(before or Scaling(min=1, max=1, target_cpu=DEFAULT_TARGET_CPU), patch)


def _deletion(group_id: str, by: Author) -> Command[str]:
    return DeleteVmGroup(group_id=group_id, by=by)


VM_GROUP_KIND = ResourceKind(
    record=VmGroup,
    item=VmGroupView,
    listing=VmGroupList,
    view=lambda context, stored: group_view(context.state, stored.record, context.clock.now()),
    delete=_deletion,
    deletes="Delete a VM group, and its members with their disks; volumes and kept members stay",
    deletion_needs=Permission.VMS_WRITE,
    create=create_group,
    creates="Create a group of identical VMs from a template",
    secrets=frozenset({"cloud_init"}),
)

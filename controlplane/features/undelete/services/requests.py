"""Serves deleted VMs and volumes: list, get, undelete, purge."""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.commands.transaction import Command
from controlplane.commands.upgrade import REVIEW_LEVEL, require_level
from controlplane.features.undelete.commands.purging import Purge
from controlplane.features.undelete.schemas import DeletedList, DeletedQuery, DeletedView
from controlplane.features.undelete.services.node_checks import (
    UndeleteOrder,
    VmUndeleteOrder,
    checked_undelete,
)
from controlplane.features.undelete.services.views import deleted_view, find_deleted, list_deleted
from controlplane.services.context import (
    Context,
    Permission,
    Principal,
    read_permission,
    write_permission,
)
from controlplane.services.dry_run import scratch_transaction
from controlplane.services.operation_starts import check_capacity, start_operation
from controlplane.services.placement.plans import plan_view, planned_vm
from controlplane.services.resources.named_resources import item_after
from controlplane.services.revisions import cluster_revision
from controlplane.services.schemas.plan_views import PlanView
from controlplane.services.schemas.requests import DryRunQuery
from controlplane.services.schemas.views import OperationView
from controlplane.services.scope import needs
from controlplane.services.spec.validation import check_name
from controlplane.services.vm.volumes import VOLUMES, VolumeView
from shared.records.volumes import Volume


@needs(Permission.VMS_READ)
async def list_vms(context: Context, principal: Principal, query: DeletedQuery) -> DeletedList:
    return list_deleted(context, principal, "vm", query)


@needs(read_permission(Volume))
async def list_volumes(context: Context, principal: Principal, query: DeletedQuery) -> DeletedList:
    return list_deleted(context, principal, "volume", query)


@needs(Permission.VMS_READ)
async def get_vm(context: Context, principal: Principal, reference: str) -> DeletedView:
    return deleted_view(context.state, principal, find_deleted(context, principal, "vm", reference))


@needs(read_permission(Volume))
async def get_volume(context: Context, principal: Principal, reference: str) -> DeletedView:
    deleted = find_deleted(context, principal, "volume", reference)
    return deleted_view(context.state, principal, deleted)


@needs(Permission.VMS_WRITE)
async def undelete_vm(
    context: Context, principal: Principal, reference: str, order: VmUndeleteOrder
) -> OperationView:
    """Return a finished operation, whose notes say what was left out."""
    command = await _undelete(context, principal, "vm", reference, order)
    return await start_operation(context, command)


@needs(Permission.VMS_WRITE)
async def plan_vm(
    context: Context, principal: Principal, reference: str, order: VmUndeleteOrder
) -> PlanView:
    """Return the plan of an undelete. The node is not asked for the files."""
    command = await _undelete(context, principal, "vm", reference, order)
    deleted_id = find_deleted(context, principal, "vm", reference).id
    transaction = scratch_transaction(context)
    since = transaction.savepoint()
    command.decide(transaction)
    (operation,) = transaction.operations_begun_since(since)
    planned = planned_vm(context, transaction.vm(deleted_id), "undelete", None)
    planned = replace(planned, notes=operation.notes)
    return plan_view(operation.kind, (planned,), cluster_revision(context.state))


@needs(write_permission(Volume))
async def undelete_volume(
    context: Context, principal: Principal, reference: str, order: UndeleteOrder
) -> VolumeView:
    command = await _undelete(context, principal, "volume", reference, order)
    return item_after(context, VOLUMES, await context.execute(command))


@needs(write_permission(Volume))
async def plan_volume(
    context: Context, principal: Principal, reference: str, order: UndeleteOrder
) -> PlanView:
    await _undelete(context, principal, "volume", reference, order)
    return plan_view("volume.undelete", (), cluster_revision(context.state))


@needs(Permission.VMS_WRITE, Permission.VMS_PURGE)
async def purge_vm(
    context: Context, principal: Principal, reference: str, _: DryRunQuery
) -> DeletedView:
    return await _purge(context, principal, "vm", reference)


@needs(write_permission(Volume), Permission.VMS_PURGE)
async def purge_volume(
    context: Context, principal: Principal, reference: str, _: DryRunQuery
) -> DeletedView:
    return await _purge(context, principal, "volume", reference)


async def _undelete(
    context: Context, principal: Principal, kind: str, reference: str, order: UndeleteOrder
) -> Command[str]:
    """Make the checks of a creation. Raises what ``find_deleted`` and the undelete raise."""
    require_level(context.state, REVIEW_LEVEL, "undelete")
    check_name(order.name or "")
    deleted = find_deleted(context, principal, kind, reference)
    check_capacity(context)
    return await checked_undelete(context, principal, deleted, order)


async def _purge(context: Context, principal: Principal, kind: str, reference: str) -> DeletedView:
    """Begin a purge, and return what is purged. In a dry run, ``execute`` commits nothing."""
    require_level(context.state, REVIEW_LEVEL, "purge")
    deleted = find_deleted(context, principal, kind, reference)
    view = deleted_view(context.state, principal, deleted)
    await context.execute(Purge(item_id=deleted.id, by=principal.author))
    return view

"""Starts, plans and lists migrations.

A migration is an operation; ``/migrations`` shows the same records.
"""

from __future__ import annotations

from collections import Counter

from msgspec.structs import replace

from controlplane.commands.cluster.settings import migration_limits
from controlplane.commands.upgrade import check_busy_options, check_copy_options
from controlplane.commands.vm.migration_queue import MigrationQueue
from controlplane.commands.vm.migration_requests import RequestMigration
from controlplane.commands.vm.migrations import MIGRATE
from controlplane.rules.masks import PlacementRules
from controlplane.sagas.copy_space import (
    with_candidates,
    with_copy_space,
)
from controlplane.sagas.migrate import MIGRATION
from controlplane.sagas.migration_refusals import with_group_hint
from controlplane.sagas.preflight import arrival_blockers, blockers_of, path_fault, stopped_blockers
from controlplane.scheduler.moves import avoiding, leaving_request
from controlplane.scheduler.place import plan
from controlplane.scheduler.reasons import ReasonCode
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.dry_run import dry_run
from controlplane.services.history.operations import find_operation, list_operations, show_operation
from controlplane.services.operation_starts import start_operation
from controlplane.services.placement.placement import only_node, placement_view, snapshot_now
from controlplane.services.placement.plans import (
    MOVE,
    plan_view,
    planned_vm,
    with_copy_note,
    with_network_note,
)
from controlplane.services.revisions import cluster_revision
from controlplane.services.schemas.migration_views import MigrationList, MigrationView
from controlplane.services.schemas.plan_views import PlannedVm, PlanView, ReasonView
from controlplane.services.schemas.record_views import view_from
from controlplane.services.schemas.requests import MigrateOrder, MigrationQuery, OperationQuery
from controlplane.services.schemas.views import OperationView
from controlplane.services.scope import authorize, find_node, find_vm, needs, shown
from controlplane.services.vm.companions import with_companions
from controlplane.state.cluster_state import ClusterState
from shared.derived.busy_guests import withheld_notes
from shared.derived.snapshot_memory import local_memory_files
from shared.derived.standby_rules import copy_nodes
from shared.derived.unpinned_vms import is_stopped, local_disks
from shared.derived.vm_properties import may_have_run
from shared.errors import FieldError, NotFound, NovacronError
from shared.journals.migration import MigrationJournal
from shared.model import Node, Vm
from shared.text.units import GIB


@needs(Permission.VMS_WRITE)
async def migrate_vm(
    context: Context, principal: Principal, reference: str, order: MigrateOrder
) -> OperationView:
    """Move a VM, live if it runs; without a destination the scheduler chooses one.

    Raises Forbidden, NotFound, StateConflict, and what committing raises.
    """
    vm = find_vm(context, principal, reference).record
    request = _request(context, principal, vm, order)
    if order.with_group:
        request = await with_companions(context, vm, request)
    return await start_operation(context, request)


@needs(Permission.VMS_WRITE)
async def plan_migration(
    context: Context, principal: Principal, reference: str, order: MigrateOrder
) -> PlanView:
    """Return the destination that a migration would have, and every reason against it.

    Also asks both nodes. Raises what ``migrate_vm`` raises.
    """
    vm = find_vm(context, principal, reference).record
    revision = cluster_revision(context.state)
    request = _request(context, principal, vm, order)
    if order.with_group:
        request = await with_companions(context, vm, request)
    await dry_run(context, request)
    if request.companions:
        places = {vm.id: request.destination, **request.companions}
        planned_ones = [
            await _planned_place(context, principal, vm_id, target)
            for vm_id, target in places.items()
            if target is not None
        ]
        return plan_view(MIGRATE, tuple(planned_ones), revision)
    assert vm.status.node is not None, "the rehearsal asked for that"
    source = find_node(context, vm.status.node).record
    snapshot, rules = (await snapshot_now(context)).without(vm), PlacementRules(context.state)
    asked = leaving_request(vm, source)
    decision = await context.offload(lambda: plan(snapshot, rules.applied(vm, asked)))
    checked = await with_copy_space(
        context.ask, _query_id(principal, vm), snapshot, vm, decision.candidates
    )
    decision = with_candidates(decision, checked)
    decision = avoiding(decision, copy_nodes(context.state.standby_series_of(vm.id)))
    wanted = _destination(context, principal, order)
    if wanted is not None:
        decision = only_node(decision, wanted)
    planned = planned_vm(context, vm, MOVE, placement_view(principal, decision, revision))
    if planned.target is None and ReasonCode.AFFINITY in decision.refusals:
        together = ReasonView(code="with_group", message=with_group_hint(vm))
        planned = replace(planned, reasons=(*planned.reasons, together))
    target = planned.target or wanted
    if target is not None and target != source.id:
        blockers, notes = await _ask_nodes(context, principal, vm, source, target)
        if not is_stopped(vm):
            notes += withheld_notes(vm, request.auto_converge, request.max_downtime_ms)
        planned = replace(
            planned, reasons=(*planned.reasons, *blockers), notes=(*planned.notes, *notes)
        )
        planned = with_copy_note(context, vm, planned, source)
    return plan_view(MIGRATE, (planned,), revision)


@needs(Permission.OPERATIONS_READ)
async def list_migrations(
    context: Context, principal: Principal, query: MigrationQuery
) -> MigrationList:
    """Return a page of migrations, newest first. Raises as ``list_operations``."""
    wanted = OperationQuery(
        limit=query.limit,
        cursor=query.cursor,
        state=() if query.state is None else (query.state,),
        target=query.vm,
        kind=(MIGRATE,),
    )
    found = await list_operations(context, principal, wanted)
    queue = _queue(context)
    return MigrationList(
        items=tuple(
            migration_view(context.state, item, _wait(principal, queue, item.id))
            for item in found.items
        ),
        next_cursor=found.next_cursor,
        revision=found.revision,
    )


@needs(Permission.OPERATIONS_READ)
async def get_migration(context: Context, principal: Principal, operation_id: str) -> MigrationView:
    """Return one migration. Raises Forbidden, NotFound."""
    operation = await find_operation(context, principal, operation_id)
    if operation is None or operation.kind != MIGRATE:
        raise NotFound(f"there is no migration {shown(operation_id)}")
    waits_for = _wait(principal, _queue(context), operation.id)
    return migration_view(context.state, show_operation(context, principal, operation), waits_for)


def _queue(context: Context) -> MigrationQueue:
    limits = migration_limits(context.state.cluster(), context.file_migrations)
    return MigrationQueue(context.state, limits)


def _wait(principal: Principal, queue: MigrationQueue, operation_id: str) -> str:
    """Return what a migration waits for; a tenant's users learn only that it does."""
    why = queue.describe(operation_id)
    return "its turn" if why and not principal.sees_cell else why


def migration_view(
    state: ClusterState, operation: OperationView, waits_for: str = ""
) -> MigrationView:
    """Return a migration's operation as a migration, with names of VM and nodes."""
    journal = operation.details
    assert isinstance(journal, MigrationJournal), "a migration's journal"
    vm = state.vms.get(operation.target)
    return view_from(
        MigrationView,
        operation,
        vm=operation.target,
        vm_name=operation.target_name or None if vm is None else vm.record.name,
        source=journal.source,
        source_name=_node_name(state, journal.source),
        destination=journal.destination,
        destination_name=_node_name(state, journal.destination),
        generation=journal.generation,
        figures=journal.figures,
        waits_for=waits_for,
    )


async def _planned_place(
    context: Context, principal: Principal, vm_id: str, target: str
) -> PlannedVm:
    """Return the plan for a VM that moves together with others, and both nodes' reasons."""
    vm = context.state.vms[vm_id].record
    assert vm.status.node is not None, "the rehearsal asked for that"
    source = find_node(context, vm.status.node).record
    planned = replace(
        planned_vm(context, vm, MOVE, None),
        target=target,
        target_name=_node_name(context.state, target),
        reasons=(await _ask_nodes(context, principal, vm, source, target))[0],
    )
    return planned if is_stopped(vm) else with_network_note(context, planned, source)


def _query_id(principal: Principal, vm: Vm) -> str:
    """The VMs of a batch are planned at the same time, under one request id."""
    return f"{principal.request_id}-{vm.id}"


async def _ask_nodes(
    context: Context, principal: Principal, vm: Vm, source: Node, target: str
) -> tuple[tuple[ReasonView, ...], tuple[str, ...]]:
    """Return the two nodes' reasons against a migration, and notes on it.

    An unreachable node is a reason too.
    """
    destination = find_node(context, target).record
    query_id = _query_id(principal, vm)
    notes: tuple[str, ...] = ()
    try:
        if not is_stopped(vm):
            blockers = await blockers_of(context.ask, query_id, vm, source, destination)
        elif local_disks(vm, source) or local_memory_files(vm.disks, source.shared_pools):
            found, blockers = await stopped_blockers(context.ask, query_id, vm, source, destination)
            size = f"{found.size_bytes / GIB:.1f} GiB of its files are copied"
            notes = () if blockers else (f"{size}; starting the VM cancels the migration",)
        elif may_have_run(vm):
            blockers = await arrival_blockers(context.ask, query_id, vm, destination)
        else:
            blockers = ()
    except NovacronError as error:
        message = str(error) if principal.sees_cell else "a node does not respond: try again"
        return (ReasonView(code=error.code, message=message),), ()
    reasons, copies = _reasons(principal, blockers), bool(notes) or not is_stopped(vm)
    if copies and (
        down := await path_fault(context.ask, query_id, context.state, source, destination)
    ):
        reasons += (ReasonView(code=down.code, message=str(down)),)
    return reasons, notes


def _reasons(principal: Principal, blockers: tuple[FieldError, ...]) -> tuple[ReasonView, ...]:
    if not principal.sees_cell:
        counts = Counter(blocker.code for blocker in blockers)
        return tuple(
            ReasonView(code=code, message=f"the nodes have {count} reason(s) of this kind")
            for code, count in counts.items()
        )
    return tuple(
        ReasonView(code=each.code, message=f"{each.pointer.rpartition('/')[2]}: {each.message}")
        for each in blockers
    )


def _request(
    context: Context, principal: Principal, vm: Vm, order: MigrateOrder
) -> RequestMigration:
    check_copy_options(context.state, order.mib_per_s, order.compress)
    check_busy_options(context.state, order.auto_converge, order.max_downtime_ms)
    return RequestMigration(
        vm_id=vm.id,
        destination=_destination(context, principal, order),
        steps=MIGRATION.names,
        no_return=MIGRATION.no_return,
        by=principal.author,
        mib_per_s=order.mib_per_s,
        compress=order.compress,
        auto_converge=order.auto_converge,
        max_downtime_ms=order.max_downtime_ms or 0,
    )


def _destination(context: Context, principal: Principal, order: MigrateOrder) -> str | None:
    """Return the id of the node that a request names. Raises Forbidden, NotFound."""
    if order.destination is None:
        return None
    authorize(principal, Permission.NODES_READ)
    return find_node(context, order.destination).record.id


def _node_name(state: ClusterState, node_id: str | None) -> str | None:
    stored = None if node_id is None else state.nodes.get(node_id)
    return None if stored is None else stored.record.name

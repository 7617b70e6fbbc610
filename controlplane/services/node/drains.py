"""Starts drains, and plans what a drain would do with each VM of the node."""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.commands.network.gateways import drain_notes
from controlplane.commands.node.drains import DRAIN, RequestDrain, draining_nodes
from controlplane.commands.transaction import Author
from controlplane.commands.upgrade import STORAGE_LEVEL, check_busy_options, has_level
from controlplane.rules.masks import PlacementRules
from controlplane.sagas.drain import DRAINING, action_when_stopped
from controlplane.sagas.drain_action import DrainAction, DrainActionKind, grouped, move_together
from controlplane.scheduler.moves import plan_moves
from controlplane.scheduler.planner import Planner
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.dry_run import dry_run
from controlplane.services.node.standby_copies import plan_copy_moves
from controlplane.services.operation_starts import start_operation
from controlplane.services.placement.placement import placement_view, snapshot_now
from controlplane.services.placement.plans import MOVE, plan_view, planned_vm, with_copy_note
from controlplane.services.revisions import cluster_revision
from controlplane.services.schemas.plan_views import PlannedVm, PlanView, ReasonView
from controlplane.services.schemas.requests import DrainOrder
from controlplane.services.schemas.views import OperationView
from controlplane.services.scope import find_node, find_vm, needs
from shared.derived.standby_rules import copy_nodes
from shared.model import Node, Vm

SKIPPED = "it will be skipped"


@needs(Permission.NODES_WRITE)
async def drain_node(
    context: Context, principal: Principal, reference: str, order: DrainOrder
) -> OperationView:
    """Start draining a node, or return the drain that is already running.

    Raises Forbidden, NotFound, StateConflict, and what committing raises.
    """
    node = find_node(context, reference).record
    return await start_operation(context, _request(context, principal, node, order))


@needs(Permission.NODES_WRITE)
async def plan_drain(
    context: Context, principal: Principal, reference: str, order: DrainOrder
) -> PlanView:
    """Return the target of each VM of a node, and the reasons why some cannot leave.

    Raises what draining it raises.
    """
    node = find_node(context, reference).record
    revision = cluster_revision(context.state)
    request = _request(context, principal, node, order)
    await dry_run(context, request)
    state = context.state
    here = [state.vms[vm_id].record for vm_id in state.vm_ids_on(node.id)]
    snapshot = await snapshot_now(context)
    now, rules = context.clock.now(), PlacementRules(state)
    copies = has_level(state, STORAGE_LEVEL)

    def plan_stopped() -> list[DrainAction | None]:
        planner = Planner(snapshot)
        return [
            action_when_stopped(node, vm, planner, now, rules.applied, copies=copies) for vm in here
        ]

    if_stopped = await context.offload(plan_stopped)
    chosen = [
        (vm, _skip() if vm.id in request.skip else action or DrainAction(DrainActionKind.MOVE))
        for vm, action in zip(here, if_stopped, strict=True)
    ]
    if (found := grouped(state, node, here)) is not None:
        alone = chosen
        chosen = await context.offload(
            lambda: move_together(alone, found, Planner(snapshot), rules.applied)
        )
    places = {
        vm_id: node_id
        for vm, action in chosen
        for vm_id, node_id in ((vm.id, action.new_node), *action.companions.items())
        if action.companions and node_id is not None
    }
    planned = {
        vm.id: _with_target(context, planned_vm(context, vm, MOVE, None), places[vm.id])
        if vm.id in places
        else _without_move(context, vm, action)
        for vm, action in chosen
        if vm.id in places or action.kind is not DrainActionKind.MOVE
    }
    moving = [vm for vm in here if vm.id not in planned]
    copies_on = {vm.id: copy_nodes(state.standby_series_of(vm.id)) for vm in moving}
    moves = await context.offload(
        lambda: plan_moves(snapshot, node, moving, rules.applied, copies_on)
    )
    planned |= {
        vm.id: planned_vm(context, vm, MOVE, placement_view(principal, decision, revision))
        for vm, decision in moves
    }
    noted = tuple(with_copy_note(context, vm, planned[vm.id], node) for vm in here)
    plan = plan_view(DRAIN, (*noted, *await plan_copy_moves(context, node, request.skip)), revision)
    return replace(plan, notes=drain_notes(state, node.id, draining_nodes(state)))


def _skip() -> DrainAction:
    return DrainAction(DrainActionKind.STAY, SKIPPED)


def _without_move(context: Context, vm: Vm, planned: DrainAction) -> PlannedVm:
    """Return the plan for a VM that is not migrated live."""
    if planned.kind is DrainActionKind.STAY:
        code = "skipped" if planned.reason == SKIPPED else "left"
        reason = ReasonView(code=code, message=planned.reason)
        return replace(planned_vm(context, vm, "stay", None), reasons=(reason,))
    action = "release" if planned.kind is DrainActionKind.RELEASE else "wait"
    return _with_target(context, planned_vm(context, vm, action, None), planned.new_node)


def _with_target(context: Context, planned: PlannedVm, node_id: str | None) -> PlannedVm:
    target = None if node_id is None else context.state.nodes.get(node_id)
    name = None if target is None else target.record.name
    return replace(planned, target=node_id, target_name=name)


def _skipped(context: Context, principal: Principal, reference: str) -> str:
    """Return the id of a VM: of any tenant if an id is given, since a node has VMs of many."""
    if reference in context.state.vms:
        return reference
    return find_vm(context, principal, reference).record.id


def _request(context: Context, principal: Principal, node: Node, order: DrainOrder) -> RequestDrain:
    skip = tuple(_skipped(context, principal, reference) for reference in order.skip)
    check_busy_options(context.state, order.auto_converge, order.max_downtime_ms)
    return replace(
        drain_command(node, principal.author, order.reason, skip),
        auto_converge=order.auto_converge,
        max_downtime_ms=order.max_downtime_ms or 0,
    )


def drain_command(
    node: Node, by: Author, reason: str = "", skip: tuple[str, ...] = ()
) -> RequestDrain:
    steps, no_return = DRAINING.names, DRAINING.no_return
    return RequestDrain(
        node_id=node.id, reason=reason, skip=skip, steps=steps, no_return=no_return, by=by
    )

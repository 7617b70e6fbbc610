"""Starts, shows, cancels and resumes maintenance runs, and takes their terminals' reports."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime
from typing import Any

from msgspec.structs import asdict, replace

from controlplane.commands.record_view import RecordView
from controlplane.commands.transaction import Command
from controlplane.commands.upgrade import REVIEW_LEVEL, not_upgraded, require_level
from controlplane.features.maintenance import health
from controlplane.features.maintenance.commands.runs import (
    CancelRun,
    DeleteRun,
    ResumeRun,
    StartRun,
    is_in_doubt,
    reason_against_run,
)
from controlplane.features.maintenance.commands.shutdown import ShutDownCluster, StartCluster
from controlplane.features.maintenance.commands.terminals import RenewLease, Report, ReportStep
from controlplane.features.maintenance.plan import NodePlan, RunPlan, inputs_of, plan_run
from controlplane.features.maintenance.schemas import (
    ClusterShutdownOrder,
    ClusterShutdownPlan,
    ClusterStartOrder,
    ClusterStartPlan,
    LeaseRenewal,
    MaintenancePlanView,
    MaintenanceRunList,
    MaintenanceRunView,
    NewMaintenanceRun,
    NodeTurnView,
    RunNodeView,
    RunResumption,
    RunVmView,
    StepReport,
)
from controlplane.features.maintenance.shutdown_order import concerns, has_guest
from controlplane.rules.masks import PlacementRules
from controlplane.sagas.fence_facts import machine_of, member_place, replica_place
from controlplane.services.cluster.cluster import NAMES_SHOWN_MAX, show_cluster
from controlplane.services.context import Context, Permission, Principal, write_permission
from controlplane.services.dry_run import dry_run
from controlplane.services.node.selectors import selected_ids
from controlplane.services.placement.placement import snapshot_now
from controlplane.services.resources.named_resources import ResourceKind, find_item, item_after
from controlplane.services.revisions import cluster_revision
from controlplane.services.schemas.cluster_views import ClusterView
from controlplane.services.schemas.record_views import view_from
from controlplane.services.scope import find_node, needs
from controlplane.state.cluster_state import ClusterState, Versioned
from shared.derived.maintenance import is_shut_down
from shared.derived.start_order import is_meant_to_start
from shared.derived.vm_properties import is_held_for_maintenance, is_job
from shared.errors import FieldError, FieldErrors, StateConflict, ValidationFailed
from shared.model import Node, NodeState, Vm
from shared.parts.cluster.maintenance import UpdateStage
from shared.records.maintenance import (
    RUN_NODES_MAX,
    MaintenanceRun,
    NodeOutcome,
    RunNode,
    RunOptions,
    RunState,
)
from shared.text.machine_addresses import without_port

WRITE = write_permission(MaintenanceRun)


class RunRefused(FieldErrors):
    code, http_status = StateConflict.code, StateConflict.http_status


@needs(WRITE)
async def start_run(
    context: Context, principal: Principal, new: NewMaintenanceRun
) -> MaintenanceRunView:
    """Raises Forbidden, ValidationFailed, StateConflict with all reasons, UpgradeUnfinished."""
    start, _ = await _planned(context, principal, new)
    return await _after(context, start)


@needs(WRITE)
async def preview_run(
    context: Context, principal: Principal, new: NewMaintenanceRun
) -> MaintenancePlanView:
    """Return what a run would do now. Raises as ``start_run``."""
    revision = cluster_revision(context.state)
    start, plan = await _planned(context, principal, new)
    await dry_run(context, start)
    return MaintenancePlanView(
        nodes=tuple(map(_turn_view, plan.nodes)),
        skipped=start.nodes[len(plan.nodes) :],
        migrations=sum(turn.migrations for turn in plan.nodes),
        copy_gib=sum(turn.copy_gib for turn in plan.nodes),
        revision=revision,
    )


def _turn_view(turn: NodePlan) -> NodeTurnView:
    def shown(vm: Vm, **more: Any) -> RunVmView:
        return view_from(RunVmView, vm, **more)

    return view_from(
        NodeTurnView,
        turn,
        node=turn.node.id,
        name=turn.node.name,
        moves=tuple(
            shown(move.vm, destination=move.destination.name, copy_gib=move.copy_gib)
            for move in turn.moves
        ),
        stops=tuple(shown(stay.vm, why=stay.why) for stay in turn.stops),
        jobs=tuple(shown(stay.vm, why=stay.why) for stay in turn.jobs),
        paused=tuple(map(shown, turn.paused)),
        routers=tuple(turn.routers),
    )


async def _planned(
    context: Context, principal: Principal, new: NewMaintenanceRun
) -> tuple[StartRun, RunPlan]:
    members = await context.store.members()
    snapshot = await snapshot_now(context)
    state, (chosen, options) = context.state, _order(context, new)
    places = tuple(member_place(m.endpoint, m.reachable, m.resolved) for m in members if m.endpoint)
    replicas = tuple(map(replica_place, context.replicas()))
    machines = {
        node.id: health.with_aliases(machine_of(state, node, places, replicas)) for node in chosen
    }
    hosts = {n: m for n, m in machines.items() if health.hosts_control_plane(m)}
    leading = context.leadership().replica
    leader = next((n for n, m in hosts.items() if leading in health.replicas_on(m)), "")
    skip = {n: health.control_plane_need(m) for n, m in hosts.items() if health.is_indispensable(m)}
    given = (inputs_of(state), snapshot, PlacementRules(state).applied, machines, options)
    plan = await context.offload(lambda: plan_run(*given, hosts=hosts, leader=leader, skip=skip))
    if reasons := tuple(_refusals(state, plan)):
        raise RunRefused("the rolling update cannot start", reasons)
    nodes = [RunNode(node=turn.node.id, name=turn.node.name) for turn in plan.nodes]
    nodes += (
        RunNode(node=node.id, name=node.name, outcome=NodeOutcome.SKIPPED, detail=why)
        for node, why in plan.skipped
    )
    terminal, by = new.terminal or "", principal.author
    return StartRun(nodes=tuple(nodes), options=options, terminal=terminal, by=by), plan


def _refusals(state: ClusterState, plan: RunPlan) -> Iterator[FieldError]:
    if why := reason_against_run(RecordView(state)):
        yield FieldError("", "not_now", why)
    for refusal in plan.refusals:
        why = f"{refusal.name}: {refusal.why}"
        yield FieldError(f"/nodes/{refusal.node.name}", refusal.code, why)
    if more := plan.refusal_count - len(plan.refusals):
        yield FieldError("", "more", f"{more} more guests cannot leave their nodes")
    if not plan.nodes:
        yield from (FieldError(f"/nodes/{node.name}", "skipped", why) for node, why in plan.skipped)


def _order(context: Context, new: NewMaintenanceRun) -> tuple[list[Node], RunOptions]:
    """Raises UpgradeUnfinished, ValidationFailed with every error."""
    require_level(context.state, REVIEW_LEVEL, "a rolling update")
    given = {name: value for name in RunOptions.__struct_fields__ if (value := getattr(new, name))}
    options = replace(RunOptions(**given), reboots=new.reboots)
    chosen, errors = _selected(context.state, new)
    errors += _until_faults(context, new.until)
    if options.needs_terminal != (new.terminal is not None):
        why = "is required with has_command or has_check, and only then"
        errors.append(FieldError("/terminal", "conflict", why))
    if errors:
        raise ValidationFailed(tuple(errors))
    return chosen, options


def _selected(state: ClusterState, new: NewMaintenanceRun) -> tuple[list[Node], list[FieldError]]:
    nodes = sorted((stored.record for stored in state.nodes.values()), key=lambda node: node.name)
    labels = [f"{key}={value}" for key, value in new.labels.items()]
    ids, errors = selected_ids(state, nodes, new.nodes, labels, ("/nodes", "/labels"))
    if new.all == bool(new.nodes or labels):
        why = "specify either nodes or labels, or all"
        errors.append(FieldError("/all", "conflict" if new.all else "required", why))
    chosen = [node for node in nodes if new.all or node.id in ids]
    if new.needs_reboot and chosen:
        chosen = [node for node in chosen if node.inventory and node.inventory.needs_reboot]
        if not chosen:
            why = "none of the selected nodes needs a reboot: see novacron node ls"
            errors.append(FieldError("/needs_reboot", "not_found", why))
    if new.all and not nodes:
        errors.append(FieldError("/all", "not_found", "the cluster has no nodes"))
    if len(chosen) > RUN_NODES_MAX:
        why = f"{len(chosen)} nodes match, and a run has at most {RUN_NODES_MAX}: select by label"
        errors.append(FieldError("/all" if new.all else "/labels", "out_of_range", why))
    return chosen, errors


def _until_faults(context: Context, until: datetime | None) -> Iterator[FieldError]:
    if until is not None and until <= context.clock.now():
        yield FieldError("/until", "out_of_range", "is in the past, so no node would begin")


@needs(WRITE)
async def cancel_run(context: Context, principal: Principal, reference: str) -> MaintenanceRunView:
    """Raises Forbidden, NotFound, StateConflict."""
    run_id = find_item(context, principal, RUNS, reference).record.id
    return await _after(context, CancelRun(run_id=run_id, by=principal.author))


@needs(WRITE)
async def resume_run(
    context: Context, principal: Principal, reference: str, order: RunResumption
) -> MaintenanceRunView:
    """Raises Forbidden, NotFound, ValidationFailed, StateConflict."""
    run = find_item(context, principal, RUNS, reference).record
    active = [entry for entry in run.nodes if entry.outcome is NodeOutcome.ACTIVE]
    ids = {key: entry.node for entry in active for key in (entry.name, entry.node)}
    errors = [*_until_faults(context, order.until)]
    errors += (
        FieldError(f"/{field}/{index}", "not_found", f"{run.name} is not updating this node")
        for field, references in (("repeat", order.repeat), ("accept", order.accept))
        for index, node in enumerate(references)
        if node not in ids
    )
    repeat, accept = ({ids[n] for n in named if n in ids} for named in (order.repeat, order.accept))
    if repeat & accept:
        errors.append(FieldError("/accept", "conflict", "a node is either repeated or accepted"))
    if errors:
        raise ValidationFailed(tuple(errors))
    resume = ResumeRun(
        run_id=run.id,
        terminal=(order.terminal or "") if run.options.needs_terminal else "",
        until=order.until,
        repeat=tuple(sorted(repeat)),
        accept=tuple(sorted(accept)),
        by=principal.author,
    )
    return await _after(context, resume)


@needs(WRITE)
async def renew_lease(
    context: Context, principal: Principal, reference: str, lease: LeaseRenewal
) -> MaintenanceRunView:
    """Raises Forbidden, NotFound; StateConflict if the terminal has lost the run."""
    run_id = find_item(context, principal, RUNS, reference).record.id
    renew = RenewLease(run_id=run_id, terminal=lease.terminal, ends=lease.ends)
    return await _after(context, renew)


@needs(WRITE)
async def report_step(
    context: Context, principal: Principal, reference: str, step: StepReport
) -> MaintenanceRunView:
    """Raises Forbidden, NotFound, ValidationFailed, StateConflict."""
    if step.stage is None and step.report in (Report.CHECK_PASSED, Report.CHECK_FAILED):
        raise ValidationFailed((FieldError("/stage", "required", "is required for a check"),))
    report = ReportStep(
        run_id=find_item(context, principal, RUNS, reference).record.id,
        terminal=step.terminal,
        node_id=find_node(context, step.node).record.id,
        report=step.report,
        stage=step.stage or UpdateStage.UNKNOWN,
        exit_status=step.exit_status,
        by=principal.author,
    )
    return await _after(context, report)


async def _after(context: Context, command: Command[str]) -> MaintenanceRunView:
    return item_after(context, RUNS, await context.execute(command))


def _run_view(context: Context, stored: Versioned[MaintenanceRun]) -> MaintenanceRunView:
    run, advice = stored.record, ""
    is_orphan = run.state is RunState.RUNNING and run.options.needs_terminal and not run.is_attached
    if run.state is RunState.STOPPED or is_orphan:
        advice = f"continue it with novacron cluster roll --resume {run.name}"
    elif run.state is RunState.SUCCEEDED and run.ids(NodeOutcome.UPDATED):
        advice = "the last node is empty: spread the guests with novacron cluster rebalance"
    nodes = tuple(_node_view(context.state, run, entry) for entry in run.nodes)
    return view_from(MaintenanceRunView, run, nodes=nodes, advice=advice)


def _summary(entry: RunNode) -> str:
    how = f"throttled by up to {entry.throttle_percent}%" if entry.throttle_percent else ""
    figures = f"guests were {how or 'not throttled'}, with up to {entry.downtime_ms} ms of downtime"
    parts = (
        figures * (entry.downtime_ms is not None),
        f"emulated guests, which get neither throttling nor a longer downtime: {entry.emulated}"
        * bool(entry.emulated),
        entry.powered_off and f"powered off at the deadline: {entry.powered_off}",
    )
    return "; ".join(filter(None, parts))


def _node_view(state: ClusterState, run: MaintenanceRun, entry: RunNode) -> RunNodeView:
    node = state.find(Node, entry.node)
    if node is None or (mark := node.maintenance) is None or mark.run != run.id:
        return RunNodeView(**asdict(entry), summary=_summary(entry))
    return RunNodeView(
        **asdict(replace(entry, detail=mark.detail)),
        summary=_summary(entry),
        address=without_port(node.address).strip("[]"),
        stage=mark.stage,
        stage_since=mark.since,
        drain=mark.drain,
        command=mark.command,
        is_checked=mark.is_checked,
        is_in_doubt=is_in_doubt(mark),
    )


RUNS = ResourceKind(
    record=MaintenanceRun,
    item=MaintenanceRunView,
    listing=MaintenanceRunList,
    view=_run_view,
    delete=lambda run_id, by: DeleteRun(run_id=run_id, by=by),
    deletes="Delete a maintenance run that has ended",
)


@needs(Permission.CLUSTER_WRITE)
async def shut_down_cluster(
    context: Context, principal: Principal, order: ClusterShutdownOrder
) -> ClusterView:
    """Begin the shutdown. Raises Forbidden, UpgradeUnfinished, and what committing raises."""
    _check_replicas(context)
    await context.execute(ShutDownCluster(deadline_s=order.deadline_s, by=principal.author))
    return await show_cluster(context, principal)


@needs(Permission.CLUSTER_WRITE)
async def plan_shutdown(
    context: Context, principal: Principal, order: ClusterShutdownOrder
) -> ClusterShutdownPlan:
    _check_replicas(context)
    nodes = {node_id: stored.record for node_id, stored in context.state.nodes.items()}
    connected = {node.id for node in nodes.values() if node.state is NodeState.READY}
    vms = [stored.record for stored in context.state.vms.values()]
    guests = [vm for vm in vms if has_guest(vm)]
    runs = (stored.record for stored in context.state.all_of(MaintenanceRun))
    return ClusterShutdownPlan(
        guests=sum(not is_job(vm) for vm in guests),
        jobs=sum(map(is_job, guests)),
        cloud_vms=sum(vm.cloud is not None for vm in vms),
        run=next((run.name for run in runs if run.is_active), None),
        concerns=concerns(nodes, vms, connected, is_late=False),
    )


def _check_replicas(context: Context) -> None:
    """A leader of the previous release would take each guest's end for its owner's wish."""
    if any(not_upgraded((), context.replicas(), {})):
        require_level(context.state, REVIEW_LEVEL, "a cluster shutdown")


@needs(Permission.CLUSTER_WRITE)
async def start_cluster(
    context: Context, principal: Principal, order: ClusterStartOrder
) -> ClusterView:
    """End a shutdown. Raises Forbidden, and what committing raises."""
    wait_s = order.wait_for_nodes_s
    await context.execute(StartCluster(wait_for_nodes_s=wait_s, by=principal.author))
    return await show_cluster(context, principal)


@needs(Permission.CLUSTER_WRITE)
async def plan_start(
    context: Context, principal: Principal, order: ClusterStartOrder
) -> ClusterStartPlan:
    vms = (stored.record for stored in context.state.vms.values())
    nodes = (stored.record for stored in context.state.nodes.values())
    missing = sorted(node.name for node in nodes if node.state is not NodeState.READY)
    return ClusterStartPlan(
        is_shut_down=is_shut_down(context.state.cluster()),
        vms=sum(is_meant_to_start(vm) and is_held_for_maintenance(vm) for vm in vms),
        missing_nodes=tuple(missing[:NAMES_SHOWN_MAX]),
    )

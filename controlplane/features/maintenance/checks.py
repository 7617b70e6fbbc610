"""Reports the nodes and runs that need a person, as findings and for alerts."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime

from controlplane.services.issue import NAME, Issue
from controlplane.services.schemas.finding_views import FindingCode, FindingVerdict
from controlplane.state.cluster_state import ClusterState
from controlplane.telemetry.health import Rows
from shared.model import Node
from shared.parts.cluster.maintenance import NodeMaintenance, UpdateStage
from shared.records.maintenance import MaintenanceRun, NodeOutcome, RunState

_RESUME = "novacron cluster roll --resume"


def check_runs(state: ClusterState, now: datetime) -> Iterator[Issue]:
    for run, node, mark in _empty_nodes(state):
        code, verdict = FindingCode.NODE_UPDATING, FindingVerdict.WARNING
        detail = f"is empty for its update{mark.detail and ': '}{mark.detail}"
        remedy = f"novacron node show {NAME}"
        if mark.stage is UpdateStage.FAILED:
            code, verdict = FindingCode.NODE_UPDATE_FAILED, FindingVerdict.FAILED
            detail = f"its update has failed: {mark.detail}"
            remedy = f"repair it, then {_RESUME} {run.name}; or novacron node uncordon {NAME}"
        yield Issue(
            code=code,
            kind="node",
            id=node.id,
            name=node.name,
            detail=detail,
            remedy=remedy,
            verdict=verdict,
            since=mark.since,
        )
    for run in _stopped(state, now):
        yield Issue(
            code=FindingCode.MAINTENANCE_RUN_STOPPED,
            kind="maintenance-run",
            id=run.id,
            name=run.name,
            detail=f"has stopped: {run.reason}",
            remedy=f"remove the cause, then {_RESUME} {NAME}; or cancel it with --cancel",
            since=run.updated_at,
        )


def run_figures(state: ClusterState, now: datetime) -> dict[str, Rows]:
    failed: Rows = {}
    waiting: Rows = {}
    for run, node, mark in _empty_nodes(state):
        is_manual = mark.stage is UpdateStage.UPDATING and not run.options.has_command
        if mark.stage is UpdateStage.FAILED:
            failed[node.name, mark.detail] = 1
        elif is_manual or (run.options.needs_terminal and not run.is_attached):
            waiting[node.name, run.name] = 1
    return {
        "novacron_node_update_failed": failed,
        "novacron_node_update_unattended": waiting,
        "novacron_maintenance_run_stopped": {(r.name, r.reason): 1 for r in _stopped(state, now)},
    }


def _empty_nodes(state: ClusterState) -> Iterator[tuple[MaintenanceRun, Node, NodeMaintenance]]:
    for run in (stored.record for stored in state.all_of(MaintenanceRun)):
        for node in (state.find(Node, node_id) for node_id in run.ids(NodeOutcome.ACTIVE)):
            if node and (mark := node.maintenance) and mark.is_evacuated:
                yield run, node, mark


def _stopped(state: ClusterState, now: datetime) -> Iterator[MaintenanceRun]:
    """Yield the last run if it has stopped, unless as planned, or for a node that says so."""
    runs = (stored.record for stored in state.all_of(MaintenanceRun))
    run = max(runs, key=lambda run: (run.is_active, run.created_at), default=None)
    if run is None or run.state is not RunState.STOPPED:
        return
    is_late = run.options.until is not None and now >= run.options.until
    has_failed = any(mark.stage is UpdateStage.FAILED for _, _, mark in _empty_nodes(state))
    if not has_failed and (not is_late or run.ids(NodeOutcome.NOT_EVACUATED)):
        yield run

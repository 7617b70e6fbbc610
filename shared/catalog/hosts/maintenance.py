"""Describes rolling node updates, and the shutdown of the whole cluster."""

from shared.catalog.alert_rule import MINUTE_S, AlertRule
from shared.catalog.entries import (
    CLUSTER_OPERATORS,
    CLUSTER_VIEWERS,
    Audited,
    Figure,
    Page,
    Problem,
    Resource,
    Routine,
)
from shared.records.alerts import Severity
from shared.records.maintenance import MaintenanceRun

ENTRIES = (
    Resource(
        "maintenance-run",
        MaintenanceRun,
        read=CLUSTER_VIEWERS,
        write=CLUSTER_OPERATORS,
        can_change=False,
    ),
    Page("/nodes?tab=updates", of="maintenance-run"),
    Routine("maintenance_run.succeeded", "has finished"),
    Routine("maintenance_run.cancelled", "was cancelled", cause="reason"),
    Routine("maintenance_run.resumed", "was resumed"),
    Problem("maintenance_run.stopped", "has stopped", cause="reason"),
    Routine("node.update_ready", "is evacuated for its update"),
    Routine("node.updated", "was updated"),
    Problem("node.not_updated", "was not updated", cause="reason"),
    Routine("vm.stopping_for_maintenance", "is shutting down for maintenance"),
    Routine("cluster.shutting_down", "is shutting down"),
    Routine("cluster.shut_down", "is shut down: its machines can be switched off"),
    Problem("cluster.not_shut_down", "is not shut down completely", cause="reason"),
    Routine("cluster.started", "was started"),
    Audited("cluster", "shutdown start"),
    Audited("maintenance_run", "cancel resume"),
    Audited("node", "update"),
    Figure(
        "novacron_node_update_failed",
        ("node", "reason"),
        "1 if a node's update has failed, and the node waits for a person.",
    ),
    Figure(
        "novacron_node_update_unattended",
        ("node", "run"),
        "1 if a node is empty for its update, and waits for a terminal or a person.",
    ),
    Figure(
        "novacron_maintenance_run_stopped",
        ("run", "reason"),
        "1 if the last rolling update has stopped, other than by a failed update or at its time.",
    ),
    AlertRule(
        name="node_update_failed",
        figure="novacron_node_update_failed",
        by=("node", "reason"),
        severity=Severity.CRITICAL,
        summary="The update of node {node} has failed: {reason}",
    ),
    AlertRule(
        name="node_update_unattended",
        figure="novacron_node_update_unattended",
        by=("node", "run"),
        for_s=30 * MINUTE_S,
        summary="Node {node} is empty, and {run} waits for its terminal or a person",
    ),
    AlertRule(
        name="maintenance_run_stopped",
        figure="novacron_maintenance_run_stopped",
        by=("run", "reason"),
        summary="Rolling update {run} has stopped: {reason}",
    ),
)

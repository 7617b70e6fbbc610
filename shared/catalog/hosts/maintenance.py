"""Describes rolling node updates, and the shutdown of the whole cluster."""

from shared.catalog.entries import (
    CLUSTER_OPERATORS,
    CLUSTER_VIEWERS,
    Audited,
    Problem,
    Resource,
    Routine,
)
from shared.records.maintenance import MaintenanceRun

ENTRIES = (
    Resource(
        "maintenance-run",
        MaintenanceRun,
        read=CLUSTER_VIEWERS,
        write=CLUSTER_OPERATORS,
        can_change=False,
    ),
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
)

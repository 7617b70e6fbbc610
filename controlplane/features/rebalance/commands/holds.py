"""Says why a rebalancing begins no move: for a while, or for good."""

from __future__ import annotations

from datetime import datetime, timedelta

from controlplane.commands.restored import is_recovering
from controlplane.state.cluster_state import ClusterState
from shared.derived.backup_schedule import last_due, window
from shared.derived.maintenance import is_shut_down
from shared.journals.rebalancing import RebalanceOrder
from shared.parts.cluster.rebalance_settings import RebalanceMode
from shared.records.cluster import Cluster
from shared.records.maintenance import MaintenanceRun

# The VMs of a lost node start elsewhere first, and the node may be back by then.
PAUSE_AFTER_LOSS = timedelta(minutes=15)


def why_paused(cluster: Cluster | None, now: datetime) -> str:
    """Return why no move begins at present; empty if moves may begin."""
    if is_recovering(cluster):
        return "moves are paused until the cluster has recovered from its restore"
    if is_shut_down(cluster):
        return "the cluster is shut down"
    lost_at = None if cluster is None else cluster.node_lost_at
    # A loss far in the future is from a leader whose clock was wrong.
    if lost_at is None or abs(now - lost_at) >= PAUSE_AFTER_LOSS:
        return ""
    until = lost_at + PAUSE_AFTER_LOSS
    return f"a node was lost: moves are paused for 15 minutes, until {until:%Y-%m-%d %H:%M} UTC"


def why_updating(state: ClusterState) -> str:
    """Return why no automatic move begins: it would fill nodes that are about to be emptied."""
    is_active = any(stored.record.is_active for stored in state.all_of(MaintenanceRun))
    return "automatic moves are paused while nodes are updated" if is_active else ""


def why_over(cluster: Cluster | None, order: RebalanceOrder, now: datetime) -> str:
    """Return why the settings allow an automatic run no further move; empty if they do."""
    if cluster is None or not order.automatic:
        return ""
    settings = cluster.rebalance
    if settings.mode is not RebalanceMode.AUTO:
        return "rebalance.mode is no longer auto"
    if order.relieves:
        return "" if settings.relieves else "rebalance.relief was disabled"
    due = last_due(settings.schedule, now)
    is_open = due is not None and now < due + window(settings.schedule)
    return "" if is_open else "the window for automatic moves has closed"

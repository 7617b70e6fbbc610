"""Shuts the whole cluster down, and starts it again."""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.node.fencing import RecordLeft
from controlplane.commands.node.maintenance import shut_down_for_maintenance
from controlplane.commands.operations import put_vm
from controlplane.commands.transaction import Author, Transaction
from controlplane.features.maintenance.commands.runs import CancelRun
from controlplane.features.maintenance.shutdown_order import has_deadline, needs_request
from shared.errors import StateConflict
from shared.model import NodeState
from shared.parts.cluster.maintenance import ClusterShutdown, ShutdownState
from shared.records.cluster import Cluster
from shared.records.maintenance import MaintenanceRun


class ShutDownCluster(Struct, frozen=True, kw_only=True, tag="shut_down_cluster"):
    """Returns the cluster's id. A repeated request can only bring the deadline forward.

    It needs no schema level, since the power may fail during an upgrade: the service checks that
    each replica knows the record.
    """

    deadline_s: int
    by: Author

    def decide(self, transaction: Transaction) -> str:
        cluster = _cluster(transaction)
        shutdown, deadline_s = cluster.shutdown, self.deadline_s
        if shutdown is None or shutdown.state is ShutdownState.STARTING:
            shutdown = ClusterShutdown(
                by=self.by.principal,
                since=transaction.now,
                deadline_s=deadline_s,
                left_s=deadline_s,
            )
            transaction.event("cluster.shutting_down", cluster.id, self.by)
        elif shutdown.state is not ShutdownState.STOPPING:
            shutdown = replace(shutdown, state=ShutdownState.STOPPING)  # The leader looks again.
        if deadline_s < shutdown.left_s:
            shutdown = replace(shutdown, deadline_s=deadline_s, left_s=deadline_s)
        for run in [run for run in transaction.all_of(MaintenanceRun) if run.is_active]:
            CancelRun(run_id=run.id, by=self.by, reason="the cluster is shut down").decide(
                transaction
            )
        transaction.audit("cluster.shutdown", cluster.id, self.by)
        transaction.put(replace(cluster, shutdown=shutdown))
        return cluster.id


class StartCluster(Struct, frozen=True, kw_only=True, tag="start_cluster"):
    """Has the leader end a shutdown, and returns the cluster's id. Does nothing without one."""

    wait_for_nodes_s: int
    by: Author

    def decide(self, transaction: Transaction) -> str:
        cluster = _cluster(transaction)
        if cluster.shutdown is not None:
            starting = ClusterShutdown(
                by=self.by.principal,
                since=transaction.now,
                deadline_s=cluster.shutdown.deadline_s,
                left_s=self.wait_for_nodes_s,
                state=ShutdownState.STARTING,
            )
            transaction.audit("cluster.start", cluster.id, self.by)
            transaction.put(replace(cluster, shutdown=starting))
        return cluster.id


def _cluster(transaction: Transaction) -> Cluster:
    if (cluster := transaction.cluster()) is None:
        raise StateConflict("the cluster is not set up yet")
    return cluster


class _Step(Struct, frozen=True, kw_only=True):
    """A step of the leader in the shutdown, or the start, that was requested at ``since``."""

    since: datetime

    def decide(self, transaction: Transaction) -> None:
        cluster = _cluster(transaction)
        if cluster.shutdown is None or cluster.shutdown.since != self.since:
            raise StateConflict("the cluster was started or shut down meanwhile")
        self.take(transaction, cluster, cluster.shutdown)

    def take(self, transaction: Transaction, cluster: Cluster, shutdown: ClusterShutdown) -> None:
        raise NotImplementedError


class StopGuest(_Step, frozen=True, kw_only=True):
    """Tells a guest to shut down. Its node powers it off at the deadline, also without a leader."""

    vm_id: str
    left_s: Callable[[], float]

    def take(self, transaction: Transaction, cluster: Cluster, shutdown: ClusterShutdown) -> None:
        vm, left_s = transaction.vm(self.vm_id), self.left_s()
        if needs_request(vm, left_s):
            shut_down_for_maintenance(transaction, vm, left_s, Author(shutdown.by))


class SpareGuest(_Step, frozen=True, kw_only=True):
    """Withdraws a guest's deadline. It stays held, so it starts again if it does shut down."""

    vm_id: str

    def take(self, transaction: Transaction, cluster: Cluster, shutdown: ClusterShutdown) -> None:
        if has_deadline(vm := transaction.vm(self.vm_id)):
            put_vm(transaction, replace(vm, request=None))


class NoteProgress(_Step, frozen=True, kw_only=True):
    left_s: int
    changes: dict[str, Any]

    def take(self, transaction: Transaction, cluster: Cluster, shutdown: ClusterShutdown) -> None:
        noted = replace(shutdown, left_s=min(self.left_s, shutdown.left_s), **self.changes)
        if shutdown.state is ShutdownState.STOPPING and noted.state is ShutdownState.DOWN:
            transaction.event("cluster.shut_down", cluster.id, Author(shutdown.by))
        elif shutdown.state is ShutdownState.STOPPING and noted.state is ShutdownState.INCOMPLETE:
            why = "; ".join(noted.concerns[:5])
            transaction.event("cluster.not_shut_down", cluster.id, Author(shutdown.by), reason=why)
        transaction.put(replace(cluster, shutdown=noted))


class ExpectNode(_Step, frozen=True, kw_only=True):
    """Treats a missing node as rebooting from now on, so that it is not fenced while it boots."""

    node_id: str

    def take(self, transaction: Transaction, cluster: Cluster, shutdown: ClusterShutdown) -> None:
        if transaction.node(self.node_id).state is NodeState.SILENT:
            RecordLeft(node_id=self.node_id).decide(transaction)


class EndShutdown(_Step, frozen=True, kw_only=True):
    def take(self, transaction: Transaction, cluster: Cluster, shutdown: ClusterShutdown) -> None:
        transaction.event("cluster.started", cluster.id, Author(shutdown.by))
        transaction.put(replace(cluster, shutdown=None))

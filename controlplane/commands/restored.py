"""Holds starts, placements and migrations back after a restore, until all nodes have reported."""

from __future__ import annotations

from controlplane.commands.transaction import Transaction
from shared.derived.vm_properties import unknown_node
from shared.errors import StateConflict
from shared.messages.protocol import VmReport
from shared.model import Node, Vm
from shared.records.cluster import Cluster

# Type of a VM's condition; False: the restore left something unknown.
RECOVERED = "Recovered"
RECOVERING = (
    "the cluster was restored from a backup, and cannot start VMs until its nodes have reported "
    "theirs: see novacron cluster status"
)


def is_recovering(cluster: Cluster | None) -> bool:
    """Return whether starts, placements and migrations wait for the nodes' reports."""
    return cluster is not None and cluster.restored is not None and cluster.restored.recovering


def must_tell(cluster: Cluster | None, node: Node) -> bool:
    """Return whether a node has not reported its domains since etcd was restored.

    This includes a new node: it may have joined after the backup, and have guests.
    """
    if cluster is None or cluster.restored is None:
        return False
    return node.recovery.told != cluster.epoch


def check_recovered(transaction: Transaction, vm: Vm) -> None:
    """Raise StateConflict while a guest of the VM may run without a record.

    A new VM waits as well: the load of the nodes is unknown.
    """
    if is_recovering(transaction.cluster()):
        raise StateConflict(RECOVERING)
    if vm.status.unproven is not None:
        raise StateConflict(f"{vm.name!r} has to wait: {unknown_node(vm)}")


def is_of_before_restore(transaction: Transaction, report: VmReport) -> bool:
    """Return whether a report is for a leader from before the restore."""
    cluster = transaction.cluster()
    return cluster is not None and 0 < report.epoch < cluster.epoch

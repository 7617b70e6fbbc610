"""Holds starts, placements and migrations back after a restore, until all nodes have reported."""

from __future__ import annotations

from datetime import datetime

from msgspec.structs import replace

from controlplane.commands.conditions import with_condition, without_condition
from controlplane.commands.transaction import Author, Transaction
from shared.derived.disk_claims import incomplete_disks
from shared.derived.vm_properties import is_arriving, unknown_node
from shared.errors import StateConflict
from shared.messages.protocol import VmReport
from shared.model import AttemptState, Condition, Node, ObservedPower, Power, Vm, VmStatus
from shared.records.cluster import Cluster
from shared.records.standbys import StandbySeries
from shared.runtime.ids import created_at_of

# Type of a VM's condition; False: the restore left something unknown.
RECOVERED = "Recovered"
# Ends the reason of an unproven VM that waits only for a node that is off.
IF_LOST = "; if it never returns, stop or delete the VM"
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


def note_node_removed(transaction: Transaction) -> None:
    """Record that the nodes may no longer know every undelete that the restore has lost."""
    cluster = transaction.cluster()
    if cluster is not None and cluster.restored and not cluster.restored.has_removed_node:
        transaction.put(replace(cluster, restored=replace(cluster.restored, has_removed_node=True)))


def gaps_of(cluster: Cluster | None) -> tuple[tuple[datetime, datetime], ...]:
    """Return the periods whose records restores have lost."""
    return () if cluster is None or cluster.restored is None else cluster.restored.gaps


def may_lack_record(cluster: Cluster | None, object_id: str) -> bool:
    """Return whether a restore has lost an object's record, so that its absence is no deletion."""
    return any(backup_at < created_at_of(object_id) < at for backup_at, at in gaps_of(cluster))


def may_lack_copies(cluster: Cluster | None, series: StandbySeries) -> bool:
    """Return whether a series' node may have newer copies than its record, which was restored."""
    if cluster is None or cluster.restored is None:
        return False
    newest_at = series.copies[-1].at if series.copies else series.created_at
    return newest_at <= max(cluster.restored.backup_at, cluster.restored.at)


def check_recovered(transaction: Transaction, vm: Vm) -> None:
    """Raise StateConflict while a guest of the VM may run without a record.

    A new VM waits as well: the load of the nodes is unknown.
    """
    if is_recovering(transaction.cluster()):
        raise StateConflict(RECOVERING)
    if vm.status.unproven is not None:
        raise StateConflict(f"{vm.name!r} has to wait: {unknown_node(vm)}")


def awaits_lost_node(transaction: Transaction, vm: Vm) -> bool:
    """Return whether no node has reported a restored VM, and only nodes that are off still can."""
    unproven, cluster = vm.status.unproven, transaction.cluster()
    if unproven is None or not unproven.why.endswith(IF_LOST) or is_recovering(cluster):
        return False
    return all(node.is_off or not must_tell(cluster, node) for node in transaction.nodes())


def is_of_before_restore(transaction: Transaction, report: VmReport) -> bool:
    """Return whether a report is for a leader from before the restore."""
    cluster = transaction.cluster()
    return cluster is not None and 0 < report.epoch < cluster.epoch


def as_not_found(transaction: Transaction, vm: Vm, by: Author) -> Vm:
    """Return a VM that no node has as stopped, for the caller to write.

    It was deleted or moved away since the backup, or never ran; its user decides about a start.
    """
    attempt = vm.status.attempt
    if is_arriving(vm):  # It has no domain yet.
        return replace(vm, status=settled_status(vm, vm.status))
    if attempt is not None:
        attempt = replace(attempt, state=AttemptState.ENDED)
    status = settled_status(
        vm, replace(vm.status, attempt=attempt, power_seen=ObservedPower.ABSENT)
    )
    wanted = vm.spec.power is not Power.STOPPED and not vm.deleting
    if (wanted or attempt is not None) and not incomplete_disks(vm):
        status = with_recovered_condition(
            transaction,
            status,
            "not_found",
            "no node had this VM when the cluster was restored from a backup: it was deleted "
            "after the backup, was never started, or is on a node that has not reported; "
            "start it if you are sure that it is not running elsewhere, or delete it",
        )
        transaction.event("vm.not_found", vm.id, by, tenant=vm.tenant, node=status.node)
    return replace(vm, status=status, spec=replace(vm.spec, power=Power.STOPPED))


def settled_status(vm: Vm, status: VmStatus) -> VmStatus:
    """Return a status that a node's report has confirmed.

    The backup's pending cleanups are dropped, because newer files may be there. Those of a VM that
    is being deleted stay.
    """
    leftovers = status.leftovers if vm.deleting else ()
    status = without_condition(status, RECOVERED)
    return replace(
        status, unproven=None, leftovers=leftovers, crashes=0, not_before=None, fault=None
    )


def with_recovered_condition(
    transaction: Transaction, status: VmStatus, reason: str, message: str
) -> VmStatus:
    """Return a status with the condition that says, until the next start, what became of the VM."""
    caveat = Condition(
        type=RECOVERED, status=False, reason=reason, message=message, since=transaction.now
    )
    return with_condition(status, caveat)

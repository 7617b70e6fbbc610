"""Decides whether a deletion keeps its disks, and records deletions and purges."""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.commands.conditions import with_condition
from controlplane.commands.network.leaving_nics import after_guest_ended
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, KnowsCluster, has_level
from shared.derived.deleted import kept_files, why_not_kept, without_pools
from shared.derived.vm_properties import AS_RECORDED, DATA_CONFIRMED, condition, data_hold
from shared.errors import DiskElsewhere
from shared.messages.protocol import VmReport
from shared.model import Condition, Vm
from shared.parts.deletion import Deletion
from shared.parts.expiry import Retention
from shared.records.deleted import Deleted, PurgeCause
from shared.records.volumes import Volume
from shared.text.standby_text import span

PURGED_NOTE = "it is deleted for good, and cannot be undeleted"
_KEPT_NOTE = "it can be undeleted for up to"
_REPORTED = "Before the deletion, its node reported: "
# Reasons of ``AsRecorded`` that nodes list after all changes of disks, so that they hide none.
_BESIDE_DISKS = frozenset(
    {"media_inserted", "nic_added", "nic_detached", "nic_moved", "definition_edited", "undefined"}
    | {"link_down", "memory_unlisted"}
)


def keep_s_of(records: KnowsCluster) -> int:
    """Return the retention of deleted VMs and volumes; 0 if none are kept."""
    cluster = records.cluster()
    is_on = cluster is not None and has_level(records, REVIEW_LEVEL)
    return cluster.deleted_vms.keep_s if cluster is not None and is_on else 0


def why_final(records: KnowsCluster, item: Vm | Volume) -> str:
    """Return why a VM or volume could not be undeleted; empty if it could."""
    if not has_level(records, REVIEW_LEVEL):
        return "the cluster's upgrade is not finalized"
    if isinstance(item, Vm) and item.temporary:
        return "it is a temporary clone"
    return why_not_kept(item) if keep_s_of(records) else "deleted_vms.keep_s is 0"


def deletion_outcome(records: KnowsCluster, item: Vm | Volume, *, purge: bool) -> tuple[int, str]:
    """Return for how many seconds a deletion keeps a VM or volume, and a note that says so."""
    if purge:
        return 0, PURGED_NOTE
    if why := why_final(records, item):
        return 0, f"it cannot be undeleted: {why}"
    keep_s, kind = keep_s_of(records), "vm" if isinstance(item, Vm) else "volume"
    return keep_s, f"{_KEPT_NOTE} {span(keep_s)} (novacron {kind} undelete {item.name})"


def without_kept_disks(transaction: Transaction, vm: Vm, note: str) -> Vm:
    """Make a deletion in progress final, and correct the note of its operation."""
    for operation in transaction.operations_on(vm.id):
        notes = tuple(note if old.startswith(_KEPT_NOTE) else old for old in operation.notes)
        if notes != operation.notes:
            transaction.put(replace(operation, notes=notes))
    return replace(vm, deletion=None)


def new_deletion(transaction: Transaction, item: Vm | Volume, by: Author) -> Deletion | None:
    """Return the deletion that keeps the disks of a VM or volume; None if it is final."""
    if why_final(transaction, item):
        return None
    return Deletion(
        by=by.principal,
        cause=by.cause,
        is_automatic=transaction.is_automatic,
        number=(item.status.generation if isinstance(item, Vm) else item.change) + 1,
    )


def with_kept_disks(transaction: Transaction, vm: Vm) -> Vm:
    """Record a VM whose last attempt is proven over as deleted, if its deletion keeps its disks.

    Returns the VM for the rest of its deletion.
    """
    deletion = vm.deletion
    if deletion is None or deletion.is_recorded:
        return vm
    status = replace(vm.status, attempt=None, leftovers=(), logs_on=(), migration=None)
    last = replace(vm, deleting=False, deletion=None, status=replace(status, unproven=None))
    last = after_guest_ended(transaction, last)
    record_deleted(transaction, _with_data_hold(transaction, last), deletion, vm.status.node)
    return replace(vm, deletion=replace(deletion, is_recorded=True))


def why_volumes_outdated(transaction: Transaction, vm: Vm) -> str:
    """Return why the volumes that a VM's deletion frees may lack data; empty if they do not."""
    if not vm.deleting or not has_level(transaction, REVIEW_LEVEL):
        return ""
    return _foreign_change(vm) or data_hold(vm).partition(_REPORTED)[2]


def _foreign_change(vm: Vm) -> str:
    """Return the report by which a guest may have written to other files than its own."""
    changed, fault = condition(vm, AS_RECORDED), vm.status.fault
    if changed is not None and changed.reason not in _BESIDE_DISKS:
        return changed.message
    return fault.detail if fault is not None and fault.code == DiskElsewhere.code else ""


def _with_data_hold(transaction: Transaction, vm: Vm) -> Vm:
    """Hold a deleted VM whose disks another tool had changed."""
    if not (reported := _foreign_change(vm)):
        return vm
    message = (
        "another tool had changed its disks before its deletion, so they may lack its newest data. "
        "An administrator must copy that data back or accept its loss (docs/undelete.md), and then "
        f"run novacron vm locate {vm.id} NODE. {_REPORTED}{reported}"
    )
    hold = Condition(
        type=DATA_CONFIRMED,
        status=False,
        reason="data_unconfirmed",
        message=message,
        since=transaction.now,
    )
    return replace(vm, status=with_condition(vm.status, hold))


def with_late_variables(transaction: Transaction, vm: Vm, node_id: str, report: VmReport) -> Vm:
    """Record the last guest's UEFI variables, from a node that was off when the VM was deleted."""
    variables, generation = report.uefi_variables, vm.status.generation
    if vm.deletion is None or variables is None or vm.uefi_restored:
        return vm
    if all((left.node, left.generation) != (node_id, generation) for left in vm.status.leftovers):
        return vm
    if (deleted := transaction.find(Deleted, vm.id)) is not None and deleted.vm is not None:
        transaction.put(replace(deleted, vm=replace(deleted.vm, uefi_variables=variables)))
    transaction.put(vm := replace(vm, uefi_variables=variables))
    return vm


def record_deleted(
    transaction: Transaction, item: Vm | Volume, deletion: Deletion, node_id: str | None
) -> None:
    cluster, now = transaction.cluster(), transaction.now
    assert cluster is not None, "only a cluster's record enables this"
    transaction.put(
        Deleted(
            id=item.id,
            tenant=item.tenant,
            name=item.name,
            deleted_at=now,
            deletion=deletion,
            vm=item if isinstance(item, Vm) else None,
            volume=item if isinstance(item, Volume) else None,
            node=node_id or "",
            number=deletion.number,
            epoch=0 if deletion.is_restored else cluster.epoch,
            retention=Retention(at=now, epoch=cluster.epoch),
        )
    )


def record_purge(
    transaction: Transaction, deleted: Deleted, cause: PurgeCause, detail: str, by: Author
) -> None:
    transaction.audit(f"{deleted.kind}.purge", deleted.id, by, deleted.tenant)
    transaction.event(
        f"{deleted.kind}.purged",
        deleted.id,
        by,
        tenant=deleted.tenant,
        name=deleted.name,
        cause=cause.value,
        detail=detail,
    )
    transaction.put(replace(deleted, purge=cause))


def leave_files(
    transaction: Transaction, deleted: Deleted, pools: tuple[str, ...], by: Author
) -> None:
    """Give up the files in pools that no node can reach, and name them in an event."""
    files = [
        f"{file.name!r} stays in pool {file.pool!r}: no node could delete it"
        for file in kept_files(deleted).files
        if file.pool in pools
    ]
    transaction.event(
        f"{deleted.kind}.files_kept", deleted.id, by, tenant=deleted.tenant, files=files
    )
    transaction.put(without_pools(deleted, pools))

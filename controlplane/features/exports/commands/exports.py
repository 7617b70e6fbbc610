"""Begins exports, and writes the claim on the VM and what the reading replica reports.

The functions below the commands are effects of the steps in ``sagas/export.py``.
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import timedelta

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.operations import put_vm
from controlplane.commands.sagas import CancelOperation, Effect, new_saga, open_saga
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, require_level
from controlplane.commands.vm.backup_claims import backup_blocker, reason_to_wait
from shared.derived.disk_claims import backup_tie
from shared.derived.maintenance import work_ban
from shared.derived.problems import problem
from shared.derived.unpinned_vms import is_stopped
from shared.derived.vm_properties import migration_of
from shared.errors import Conflict, StateConflict
from shared.journals.backups import BackupClaim
from shared.journals.exports import ExportJournal
from shared.messages.backup_orders import BackupJobState
from shared.model import Node, Operation, Vm

EXPORT = "vm.export"
# The step in which a replica reads the disks.
TRANSFER = "transfer"
# 10 TiB at 100 MiB/s take 29 hours.
DEADLINE = timedelta(days=2)
# Open exports and captures of one tenant. Each can keep a replica's disk or link busy.
OPEN_MAX = 16
# One fills a node's link or disk; a second uses the time in which that waits.
FROM_NODE_MAX = 2

CRASH_CONSISTENT = (
    "the guest was not quiesced, so the disks are crash-consistent: install qemu-guest-agent, or "
    "stop the VM first"
)
QUIESCED = "the guest's file systems were quiesced"


class RequestExport(Struct, frozen=True, kw_only=True, tag="request_export"):
    """Returns the operation's id. Raises NotFound, and what ``check_exportable`` raises."""

    vm_id: str
    disks: tuple[str, ...]
    steps: tuple[str, ...]
    no_return: frozenset[str]
    by: Author

    def decide(self, transaction: Transaction) -> str:
        vm = transaction.vm(self.vm_id)
        check_exportable(transaction, vm, "export")
        operation = new_saga(
            transaction,
            EXPORT,
            target=vm.id,
            tenant=vm.tenant,
            steps=self.steps,
            no_return=self.no_return,
            by=self.by,
            within=DEADLINE,
            journal=ExportJournal(vm=vm.id, disks=self.disks),
        )
        open_saga(transaction, operation)
        transaction.audit(EXPORT, vm.id, self.by, vm.tenant)
        return operation.id


class BeginRead(Struct, frozen=True, kw_only=True, tag="begin_export_read"):
    """Makes a replica the one reader of an export. Returns its id. Raises StateConflict."""

    operation_id: str
    replica: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        operation = transaction.find(Operation, self.operation_id)
        if operation is not None and journal_of(operation).reader == self.replica:
            return operation.id  # The replica has missed the answer, and admits only one client.
        if why := why_unreadable(operation):
            raise StateConflict(f"cannot read {self.operation_id}: {why}")
        assert operation is not None, "it is readable"
        put_journal(transaction, operation, replace(journal_of(operation), reader=self.replica))
        action = "backup.download" if journal_of(operation).backup else "vm.download"
        transaction.audit(action, operation.target, self.by, operation.tenant)
        return operation.id


class EndRead(Struct, frozen=True, kw_only=True, tag="end_export_read"):
    """Records that a replica has sent all disks to its client, or why it could not read them.

    Returns the operation's id. Raises StateConflict.
    """

    operation_id: str
    replica: str
    error: tuple[str, str] | None = None

    def decide(self, transaction: Transaction) -> str:
        operation = read_by(transaction, self.operation_id, self.replica)
        journal = replace(journal_of(operation), is_read=self.error is None, error=self.error)
        put_journal(transaction, operation, journal)
        return operation.id


def check_exportable(transaction: Transaction, vm: Vm, verb: str) -> None:
    """Raise UpgradeUnfinished, StateConflict, or Conflict if the tenant has too many exports."""
    require_level(transaction, REVIEW_LEVEL, "reading a VM's disks for an export or an image")
    if why := export_blocker(vm) or _why_busy(vm):
        raise StateConflict(f"cannot {verb} {vm.name!r}: {why}")
    check_open_exports(transaction, vm.tenant)


def check_open_exports(transaction: Transaction, tenant: str) -> None:
    """Raise Conflict if a tenant cannot begin another export."""
    operations = transaction.all_of(Operation)
    if (
        sum(isinstance(op.saga, ExportJournal) and op.tenant == tenant for op in operations)
        >= OPEN_MAX
    ):
        raise Conflict(
            f"the tenant has {OPEN_MAX} exports and images in progress, the maximum: wait for one "
            "to finish (novacron op ls)"
        )


def export_blocker(vm: Vm) -> str:
    """Return why a VM's disks cannot be read, whatever is waited for; empty if they can."""
    if vm.cloud is not None:
        return "it runs at a cloud: use the provider's export"
    if vm.spec.container is not None:
        return "it is a container VM: use its container image, and back up its data"
    return backup_blocker(vm)


def _why_busy(vm: Vm) -> str:
    if operation_id := migration_of(vm):
        return f"{operation_id} is migrating it: wait for it to finish"
    return backup_tie(vm) if vm.status.backup is not None and vm.status.backup.restores else ""


def journal_of(operation: Operation) -> ExportJournal:
    assert isinstance(operation.saga, ExportJournal), "an export's journal"
    return operation.saga


def put_journal(transaction: Transaction, operation: Operation, journal: ExportJournal) -> None:
    transaction.put(replace(operation, saga=journal, updated_at=transaction.now))


def is_transferring(operation: Operation) -> bool:
    """Return whether an export's disks are open, and its reader has not reported yet."""
    journal = operation.saga
    if not isinstance(journal, ExportJournal) or journal.is_read or journal.error is not None:
        return False
    return operation.phase == TRANSFER and not operation.undoing


def why_unreadable(operation: Operation | None) -> str:
    """Return why a client cannot begin to download an export; empty if it can."""
    if operation is None or operation.undoing:
        return "it has ended: see novacron op show, and export again"
    if journal_of(operation).reader:
        return "its disks can be downloaded only once: export again"
    return "" if is_transferring(operation) else f"wait for its phase {TRANSFER!r}"


def read_by(transaction: Transaction, operation_id: str, replica: str) -> Operation:
    """Return the operation that waits for a replica's report. Raises StateConflict."""
    operation = transaction.find(Operation, operation_id)
    if not (operation and is_transferring(operation) and journal_of(operation).reader == replica):
        raise StateConflict(f"{operation_id} no longer waits for {replica}")
    return operation


def reason_to_queue(vm: Vm, operations: Iterable[Operation]) -> str:
    """Return what an export has to wait for before it can claim a VM; empty if nothing."""
    journals = (operation.saga for operation in operations)
    busy = sum(
        isinstance(journal, ExportJournal)
        and journal.node == vm.status.node
        and not journal.is_read
        for journal in journals
    )
    is_full = busy >= FROM_NODE_MAX
    return reason_to_wait(vm) or (f"the VM's node is exporting {busy} others" if is_full else "")


def why_changed(vm: Vm, journal: ExportJournal) -> str:
    """Return how a VM no longer is what the operation was to read; empty if it still is."""
    if gone := sorted(set(journal.disks) - {disk.name for disk in vm.spec.disks}):
        return f"disk {gone[0]!r} was removed after the request"
    cleaning = journal.cleaning
    if cleaning is not None and not (
        is_stopped(vm) and vm.status.generation == cleaning.generation
    ):
        return "it was started after it had been cleaned"
    return ""


# Effects of the saga's steps.


def claim_source(transaction: Transaction, operation: Operation) -> Operation:
    """Claim the VM whose disks are read. Raises StateConflict while that is not possible."""
    journal = journal_of(operation)
    vm, operations = transaction.vm(journal.source), transaction.all_of(Operation)
    wait = reason_to_queue(vm, operations) or work_ban(transaction.find(Node, vm.status.node or ""))
    if why := export_blocker(vm) or why_changed(vm, journal) or wait:
        raise StateConflict(f"cannot read the disks of {vm.name!r} yet: {why}")
    assert vm.status.node is not None, "its node is settled"
    claim = BackupClaim(operation=operation.id, node=vm.status.node, exports=True)
    put_vm(transaction, replace(vm, status=replace(vm.status, backup=claim)))
    return replace(operation, saga=replace(journal, node=vm.status.node))


def free_source(transaction: Transaction, operation: Operation) -> Operation:
    vm = transaction.find(Vm, journal_of(operation).source)
    if vm is not None and vm.status.backup and vm.status.backup.operation == operation.id:
        put_vm(transaction, replace(vm, status=replace(vm.status, backup=None)))
    return operation


def note_opened(job: BackupJobState) -> Effect:
    """Record the state in which the node has opened the disks, and tell the user."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        journal, notes = journal_of(operation), list(operation.notes)
        if journal.cleaning is None:  # Otherwise it matters how the original was cloned.
            journal = replace(journal, quiesced=job.quiesced or job.was_stopped)
            if not job.was_stopped:
                notes.append(QUIESCED if job.quiesced else CRASH_CONSISTENT)
        if job.missing_disks:
            names = ", ".join(job.missing_disks)
            notes.append(f"disks that another tool has added are not included: {names}")
        return replace(operation, saga=journal, notes=tuple(notes))

    return effect


def note_exported(transaction: Transaction, operation: Operation) -> Operation:
    journal, by = journal_of(operation), Author(operation.by)
    transaction.event(
        "vm.exported", journal.vm, by, tenant=operation.tenant, operation=operation.id
    )
    return free_source(transaction, operation)


def cancel_for_drain(transaction: Transaction, operation: Operation) -> Operation:
    CancelOperation(operation_id=operation.id, by=Author("leader")).decide(transaction)
    cancelled = transaction.find(Operation, operation.id)
    assert cancelled is not None, "it is being undone"
    why = "the VM's node is being drained: try again when the VM has moved"
    return replace(cancelled, error=problem("cancelled", why, retryable=True))

"""The transactions that roll an import back to the old guest at its source.

``RollBackImport`` creates the operation; the effects below it are committed by the steps of
``sagas/rollback.py``. ``Import.runs`` says which guest may run. It becomes ``NEITHER`` when the
imported VM is proven to have stopped, and ``OLD`` when the old VM has been released, so the two
guests are never permitted to run together.
"""

from __future__ import annotations

from datetime import timedelta

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.conditions import without_condition
from controlplane.commands.operations import end_operation, put_vm
from controlplane.commands.sagas import Effect, new_saga, open_saga
from controlplane.commands.stop_proof import why_not_ended
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.vm.vms import ActOnVm
from controlplane.features.imports.commands.copies import note_failure
from controlplane.features.imports.commands.starts import manual_start_advice
from controlplane.features.imports.commands.status import (
    BACK,
    check_all_known,
    check_cloud,
    hold_of,
    holder_of_uuid,
    why_busy,
    with_hold,
)
from shared.derived.problems import problem
from shared.derived.states import OperationEvent, VmAction, vm_phase
from shared.derived.vm_properties import PLACED, unknown_node
from shared.errors import StateConflict
from shared.journals.imports import Hold, WayBackJournal
from shared.model import Operation, Power, Vm, VmPhase
from shared.records.imports import Import, Runs

# Each step has a shorter limit of its own.
ROLLBACK_DEADLINE = timedelta(hours=3)


class RollBackImport(Struct, frozen=True, kw_only=True, tag="import_back"):
    """Starts a rollback, or joins one in progress, and returns the operation's id.

    Raises NotFound, StateConflict.
    """

    import_id: str
    shutdown_s: int
    steps: tuple[str, ...]
    no_return: frozenset[str]
    by: Author

    def decide(self, transaction: Transaction) -> str:
        record = transaction.resource(Import, self.import_id)
        in_progress = transaction.find(Operation, record.operation)
        if in_progress is not None and in_progress.kind == BACK and not in_progress.undoing:
            return in_progress.id
        if why := why_busy(transaction, record) or _why_no_rollback(transaction, record):
            raise StateConflict(f"cannot roll back {record.name!r}: {why}")
        check_all_known(transaction)
        check_cloud(transaction, record, BACK)
        operation = new_saga(
            transaction,
            BACK,
            target=record.id,
            tenant=transaction.tenant_of_cell(),
            steps=self.steps,
            no_return=self.no_return,
            by=self.by,
            within=ROLLBACK_DEADLINE,
            journal=WayBackJournal(shutdown_s=self.shutdown_s),
        )
        open_saga(transaction, operation)
        transaction.put(replace(record, operation=operation.id, failure=""))
        transaction.audit(BACK, record.id, self.by)
        return operation.id


def _why_no_rollback(transaction: Transaction, record: Import) -> str:
    vm = transaction.find(Vm, record.vm)
    if record.runs is Runs.OLD and hold_of(vm) is not Hold.RESTORED:
        return "its source VM is already the active one"
    if holder := holder_of_uuid(transaction.all_of(Vm), record.blueprint.uuid, record.vm):
        return (
            f"VM {holder.name!r} has the same UUID, and may be the same guest: delete that VM first"
        )
    for nic in record.blueprint.spec.nics:
        twin = transaction.find(Vm, transaction.vm_id_by_mac(nic.mac or "") or "")
        if twin is not None and twin.id != record.vm:
            return (
                f"VM {twin.name!r} has the same MAC address, and may be the same guest: delete "
                "that VM first"
            )
    if vm is not None and vm.status.unproven is not None:
        return unknown_node(vm)
    if vm is not None and vm.status.migration is not None:
        return f"{vm.status.migration.operation} is migrating it: wait for the migration to finish"
    return ""


def journal_of(operation: Operation) -> WayBackJournal:
    assert isinstance(operation.saga, WayBackJournal), "the journal of a way back"
    return operation.saga


def stop_imported_vm(transaction: Transaction, operation: Operation) -> Operation:
    """Request the imported VM's shutdown, as ``vm shutdown`` does. Raises StateConflict."""
    journal, vm = journal_of(operation), _vm(transaction, operation)
    is_to_run = vm is not None and not vm.deleting and vm.spec.power is not Power.STOPPED
    if vm is not None and is_to_run and not (vm.status.backup and vm.status.backup.restores):
        ActOnVm(
            vm_id=vm.id,
            action=VmAction.SHUTDOWN if vm_phase(vm) is VmPhase.RUNNING else VmAction.STOP,
            by=Author(operation.by, trace=operation.trace),
            deadline_s=journal.shutdown_s,
        ).decide(transaction)
        journal = replace(journal, was_running=True)
    return replace(operation, saga=replace(journal, asked=True))


def restart_imported_vm(transaction: Transaction, operation: Operation) -> Operation:
    """Restart the imported VM if the rollback stopped it, unless that would cancel its expiry."""
    vm = _vm(transaction, operation)
    if vm is None or (vm.expiry is not None and vm.expiry.expired_at is not None):
        return replace(operation, notes=())
    if journal_of(operation).was_running and vm.spec.power is Power.STOPPED:
        # Have the scheduler check the VM again: its capacity may have gone to another VM.
        status = without_condition(vm.status, PLACED)
        spec = replace(vm.spec, power=Power.RUNNING)
        put_vm(transaction, replace(vm, spec=spec, request=None, status=status))
    return replace(operation, notes=())


def hand_back(transaction: Transaction, operation: Operation) -> Operation:
    """Bar the imported VM from starting, permanently. Raises StateConflict while it may run."""
    record, vm = transaction.resource(Import, operation.target), _vm(transaction, operation)
    if why := why_not_ended(transaction, vm, transaction.now):
        raise StateConflict(why)
    if vm is not None:
        held = with_hold(vm, Hold.BACK)
        put_vm(transaction, replace(held, spec=replace(vm.spec, power=Power.STOPPED)))
    # The old guest should run from now on, so a later cutover that fails must restart it too.
    record = replace(record, runs=Runs.NEITHER, was_running=True)
    transaction.put(replace(record, rest="", old_runs_since=None))
    return replace(operation, notes=())


def note_rolled_back(note: str) -> Effect:
    """Record that the old VM is unlocked and may run."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        record = transaction.resource(Import, operation.target)
        transaction.put(replace(record, runs=Runs.OLD))
        transaction.event("import.went_back", record.id, Author(operation.by))
        return replace(operation, notes=(note,) if note else ())

    return effect


def fail_with_instructions(why: str) -> Effect:
    """Fail a rollback that is past its point of no return, with instructions for the user."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        record = transaction.resource(Import, operation.target)
        fault = problem("old_not_started", manual_start_advice(transaction, record, why))
        failed = note_failure(transaction, replace(operation, error=fault, notes=()))
        end_operation(transaction, failed, OperationEvent.FAILED, fault)
        return operation

    return effect


def _vm(transaction: Transaction, operation: Operation) -> Vm | None:
    return transaction.find(Vm, transaction.resource(Import, operation.target).vm)

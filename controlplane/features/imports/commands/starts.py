"""Begins the start of an imported VM, and hands the right to run from its old guest to the new.

The functions below ``StartImport`` are effects of the steps in ``sagas/import_start.py``.
"""

from __future__ import annotations

from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.operations import put_vm
from controlplane.commands.sagas import Effect, new_saga, open_saga
from controlplane.commands.tpm import replace_tpm
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import (
    REVIEW_LEVEL,
    STORAGE_LEVEL,
    TOPOLOGY_LEVEL,
    has_level,
    require_level,
)
from controlplane.commands.vm.vms import CreateVm
from controlplane.features.backups.commands.restores import (
    RESTORE_DEADLINE,
    give_up,
    journal_of,
    release_vm,
    restored_vm,
)
from controlplane.features.imports.commands.copies import check_index_limit, note_failure
from controlplane.features.imports.commands.status import (
    START,
    check_all_known,
    check_cloud,
    holder_of_uuid,
    source_of,
    why_already_imported,
    why_busy,
    with_hold,
)
from shared.derived.source_commands import to_start
from shared.derived.vm_properties import first_file
from shared.errors import StateConflict
from shared.firmware.variable_store import PACKED_BYTES_MAX, PACKED_BYTES_MAX_IN_0_6
from shared.journals.backups import BackupClaim, RestoredDisk, RestoreJournal
from shared.journals.imports import Handover, Hold, OldSelf
from shared.messages.source_vms import OldGuest, OldPower
from shared.model import Operation, Vm
from shared.parts.tpm import EncryptedFirmware
from shared.records.identity import Tenant
from shared.records.imports import Blueprint, Import, Runs
from shared.records.tpm import TpmVersion


class StartImport(Struct, frozen=True, kw_only=True, tag="start_import"):
    """Makes the VM of an import, which must not start yet, and begins the operation.

    Returns the operation's id, also that of a start in progress. Raises NotFound, StateConflict,
    and what ``CreateVm`` raises.
    """

    import_id: str
    blueprint: Blueprint
    handover: Handover
    at_once: bool = False
    labels: dict[str, str] = {}
    steps: tuple[str, ...]
    no_return: frozenset[str]
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, STORAGE_LEVEL, "imports")
        if self.labels:
            require_level(transaction, TOPOLOGY_LEVEL, "labels of an import")
        if self.handover.no_rollback:
            require_level(transaction, REVIEW_LEVEL, "an import without a rollback")
        record = transaction.resource(Import, self.import_id)
        in_progress = transaction.find(Operation, record.operation)
        if in_progress is not None and in_progress.kind == START and not in_progress.undoing:
            if self.handover.confirmed:
                confirm_off(transaction, record, self.by)
            return in_progress.id
        self._check(transaction, record)
        vm = self._vm(transaction, record)
        operation = new_saga(
            transaction,
            START,
            target=vm.id,
            tenant=transaction.tenant_of_cell(),
            steps=self.steps,
            no_return=self.no_return,
            by=self.by,
            within=RESTORE_DEADLINE,
            journal=self._journal(transaction, record, vm),
        )
        open_saga(transaction, operation)
        transaction.put(
            replace(record, blueprint=self.blueprint, vm=vm.id, operation=operation.id, failure="")
        )
        transaction.audit(START, vm.id, self.by, vm.tenant)
        if self.handover.confirmed:
            transaction.audit("import.confirm_off", record.id, self.by)
        transaction.event("vm.created", vm.id, self.by, tenant=vm.tenant, name=vm.name)
        claim = BackupClaim(operation=operation.id, restores=True)
        put_vm(transaction, replace(vm, status=replace(vm.status, backup=claim)))
        return operation.id

    def _check(self, transaction: Transaction, record: Import) -> None:
        if why := why_busy(transaction, record) or why_already_imported(transaction, record):
            raise StateConflict(f"cannot start {record.name!r}: {why}")
        check_all_known(transaction)
        check_cloud(transaction, record, START)
        check_index_limit(transaction, record)
        transaction.resource(Tenant, record.for_tenant)
        if self.handover.without_source and not record.rest:
            raise StateConflict(
                f"{record.name!r} has no copy that was taken while the source VM was off"
            )
        if holder := holder_of_uuid(transaction.all_of(Vm), self.blueprint.uuid):
            raise StateConflict(f"VM {holder.name!r} already has the UUID {self.blueprint.uuid}")

    def _vm(self, transaction: Transaction, record: Import) -> Vm:
        blueprint = self.blueprint
        vm = CreateVm(
            name=record.name,
            tenant=record.for_tenant,
            labels=self.labels,
            spec=blueprint.spec,
            by=self.by,
        ).make(transaction)
        return replace(
            vm,
            domain_uuid=blueprint.uuid or vm.domain_uuid,
            uefi_variables=blueprint.uefi_variables,
            old_self=OldSelf(id=record.id, name=record.name),
        )

    def _journal(self, transaction: Transaction, record: Import, vm: Vm) -> RestoreJournal:
        disks = tuple(
            RestoredDisk(
                disk=disk.name,
                pool=disk.pool,
                file=first_file(vm.id, disk),
                size_gib=disk.size_gib,
                key=vm.disks.key_of(disk.name),
            )
            for disk in vm.spec.disks
        )
        return RestoreJournal(
            target=source_of(transaction, record).target,
            vm=record.id,
            backup=record.rest if self.handover.without_source else transaction.new_id("backup"),
            disks=disks,
            follows=self.at_once,
            handover=self.handover,
        )


def confirm_off(transaction: Transaction, record: Import, by: Author) -> None:
    """Record a user's confirmation that an old guest is off, also for a start in progress."""
    transaction.audit("import.confirm_off", record.id, by)
    transaction.event("import.confirmed_off", record.id, by)
    operation = transaction.find(Operation, record.operation)
    if operation is not None and operation.kind == START:
        transaction.put(_changed(operation, confirmed=True))


def handover_of(operation: Operation) -> Handover:
    handover = journal_of(operation).handover
    assert handover is not None, "the journal of an import's start"
    return handover


def note_initial_state(guest: OldGuest) -> Effect:
    """Record how the old guest was, before anything is done to it."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        record = _import(transaction, operation)
        # An earlier try may have left it off, with or without the lock.
        is_left = record.runs is Runs.NEITHER
        is_owed = is_left and record.was_running and guest.power is OldPower.OFF
        transaction.put(
            replace(
                record,
                runs=Runs.NEITHER,
                rest="",
                was_running=guest.power is OldPower.RUNNING or is_owed,
                autostart=guest.autostart or (is_left and guest.locked and record.autostart),
            )
        )
        return replace(
            _changed(operation, touched=True, stamp=guest.stamp, by_hand=guest.by_hand), notes=()
        )

    return effect


def note_shutdown_request(guest: OldGuest) -> Effect:
    """Record which run of the old guest was asked to shut down: an undo watches that one."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        return replace(_changed(operation, asked_at=transaction.now, stamp=guest.stamp), notes=())

    return effect


def note_old_stopped(guest: OldGuest, firmware: EncryptedFirmware) -> Effect:
    """Record that the old guest is off and locked, with the firmware state that it has left."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        record, vm = _import(transaction, operation), restored_vm(transaction, operation)
        blueprint = replace(record.blueprint, tpm_state=firmware.tpm)
        is_finalized = has_level(transaction, TOPOLOGY_LEVEL)
        limit = PACKED_BYTES_MAX if is_finalized else PACKED_BYTES_MAX_IN_0_6
        if vm.uefi_variables and 0 < len(firmware.uefi_variables) <= limit:
            blueprint = replace(blueprint, uefi_variables=firmware.uefi_variables)
            put_vm(transaction, replace(vm, uefi_variables=firmware.uefi_variables))
        if blueprint != record.blueprint:
            transaction.put(replace(record, blueprint=blueprint))
        transaction.event("import.old_stopped", record.id, Author(operation.by))
        return replace(_changed(operation, is_off=True, stamp=guest.stamp), notes=())

    return effect


def hand_over(transaction: Transaction, operation: Operation) -> Operation:
    """Give the new guest the right to start. From here on only ``import back`` starts the old."""
    record = _import(transaction, operation)
    if record.blueprint.tpm_state is not None:
        version = TpmVersion(state=record.blueprint.tpm_state, saved_at=transaction.now)
        replace_tpm(transaction, restored_vm(transaction, operation), version)
        record = replace(record, blueprint=replace(record.blueprint, tpm_state=None))
    release_vm(transaction, operation)
    put_vm(transaction, with_hold(transaction.vm(operation.target), Hold.NONE))
    is_seen = has_level(transaction, REVIEW_LEVEL) and not handover_of(operation).confirmed
    record = replace(record, old_seen_off_at=transaction.now if is_seen else None, unwatched=None)
    transaction.put(replace(record, runs=Runs.NEW, operation="", confirmed_at=None))
    transaction.event("import.started", record.id, Author(operation.by), vm=operation.target)
    return replace(operation, notes=())


def note_old_released(note: str, *, has_run: bool = True) -> Effect:
    """Record that the old VM has no lock any more, and runs if it did.

    ``has_run``: its guest may have run since it was copied.
    """

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        record = _import(transaction, operation)
        final_copy = "" if has_run else record.rest
        transaction.put(replace(record, runs=Runs.OLD, rest=final_copy))
        return replace(operation, notes=(note,) if note else ())

    return effect


def manual_start_advice(transaction: Transaction, record: Import, why: str) -> str:
    """Return what a person has to do for an old guest that could not be started."""
    return (
        f"the source VM may be off and locked, and could not be started ({why}): retry with "
        f"novacron import back {record.name}, or "
        f"{to_start(source_of(transaction, record), record)}"
    )


def note_release_failed(why: str) -> Effect:
    """Say in the operation's error that neither guest may run, and what to do."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        assert operation.error is not None, "it is being rolled back"
        remedy = manual_start_advice(transaction, _import(transaction, operation), why)
        error = replace(operation.error, detail=f"{operation.error.detail}; {remedy}")
        return replace(operation, error=error, notes=())

    return effect


def discard_new_vm(transaction: Transaction, operation: Operation) -> Operation:
    """Delete the VM that was made for a start that is undone."""
    return note_failure(transaction, give_up(transaction, operation))


def _import(transaction: Transaction, operation: Operation) -> Import:
    return transaction.resource(Import, journal_of(operation).vm)


def _changed(operation: Operation, **changes: Any) -> Operation:
    handover = replace(handover_of(operation), **changes)
    return replace(operation, saga=replace(journal_of(operation), handover=handover))

"""Records what sources and people say of old guests between operations, and ends imports."""

from __future__ import annotations

from datetime import datetime, timedelta

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.object_names import Records
from controlplane.commands.operations import put_vm
from controlplane.commands.resources.library import delete_named
from controlplane.commands.transaction import Author, Transaction
from controlplane.features.clouds.commands.holds import note_imported
from controlplane.features.imports.commands.starts import confirm_off
from controlplane.features.imports.commands.status import (
    hold_of,
    series_of,
    source_of,
    vm_of,
    why_busy,
    with_hold,
)
from shared.derived.source_commands import to_start
from shared.errors import StateConflict
from shared.journals.imports import Hold
from shared.messages.source_vms import OldPower
from shared.model import Operation, Vm
from shared.records.deleted import Deleted
from shared.records.imports import Import, Runs, Unwatched

# A person's word that an old guest is off counts so long for the end of its import.
CONFIRMED_FOR = timedelta(minutes=5)


class NoteOldGuest(Struct, frozen=True, kw_only=True):
    """Records whether an old guest runs. ``power`` is off if it is locked as well, or gone, and
    unknown for any other that does not run.

    ``record`` is the import as it was when its source was asked. Raises StateConflict if it has
    changed since.
    """

    record: Import
    power: OldPower
    by: Author

    def decide(self, transaction: Transaction) -> None:
        record = self.record
        if transaction.find(Import, record.id) != record:
            raise StateConflict(f"{record.name!r} has changed since its source was queried")
        if self.power is OldPower.OFF:
            _lift_hold(transaction, record, self.by)
        elif self.power is OldPower.UNKNOWN:
            transaction.put(replace(record, old_runs_since=None))
        elif has_right_here(transaction, record):
            transaction.put(replace(record, old_runs_since=transaction.now, rest=""))
            transaction.event("import.old_runs", record.id, self.by)
        else:
            # A person has done what the failed operation could not, or has deleted the held VM.
            freed = replace(record, runs=Runs.OLD, rest="", failure="", old_runs_since=None)
            transaction.put(freed)
            transaction.event("import.went_back", record.id, self.by)


class NoteWatch(Struct, frozen=True, kw_only=True):
    """Records when an old guest was last seen off, and why its state is unknown now, if it is.

    Does nothing if the import has changed since its source was asked.
    """

    record: Import
    seen_off_at: datetime | None
    unwatched: Unwatched | None
    by: Author

    def decide(self, transaction: Transaction) -> None:
        if transaction.find(Import, self.record.id) == self.record:
            transaction.put(
                replace(self.record, old_seen_off_at=self.seen_off_at, unwatched=self.unwatched)
            )


class ConfirmOldOff(Struct, frozen=True, kw_only=True, tag="confirm_old_off"):
    """Takes a person's word that an old guest is off. Returns the import's id. Raises NotFound."""

    import_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        record = transaction.resource(Import, self.import_id)
        confirm_off(transaction, record, self.by)
        record = replace(record, confirmed_at=transaction.now)
        transaction.put(record)
        if transaction.find(Operation, record.operation) is None:
            _lift_hold(transaction, record, self.by)
        return record.id


class EndImport(Struct, frozen=True, kw_only=True, tag="end_import"):
    """Deletes an import, after which rollback is impossible. Returns its id.

    ``off_for`` is the VM here for which its source has just said that the old guest is off. Raises
    NotFound, StateConflict.
    """

    import_id: str
    off_for: str = ""
    by: Author

    def decide(self, transaction: Transaction) -> str:
        record = transaction.resource(Import, self.import_id)
        if why := why_busy(transaction, record) or self._why_not(transaction, record):
            raise StateConflict(f"cannot end the import of {record.name!r}: {why}")
        vm = transaction.find(Vm, record.vm)
        if vm is not None and hold_of(vm) is Hold.NONE:
            put_vm(transaction, replace(vm, old_self=None))
        if record.runs is Runs.NEW and (cloud_name := source_of(transaction, record).cloud_name):
            note_imported(transaction, cloud_name, record)
        deleted = transaction.find(Deleted, record.vm)
        may_run = deleted and record.runs is Runs.NEW and hold_of(deleted.vm) is not Hold.BACK
        if deleted is not None and deleted.vm is not None and may_run:
            # Otherwise an undelete could not tell this from the end of a rollback.
            transaction.put(replace(deleted, vm=replace(deleted.vm, old_self=None)))
        if (series := series_of(transaction, record)) is not None:
            # No further copy builds on the base, so it is deleted if it is not crash-consistent.
            transaction.put(replace(series, base=""))
        return delete_named(transaction, record, self.by)

    def _why_not(self, transaction: Transaction, record: Import) -> str:
        vm = vm_of(transaction, record)
        if vm is not None and hold_of(vm) is Hold.RESTORED:
            return (
                "it is unknown which of the two VMs may run: see novacron import show "
                f"{record.name}"
            )
        if is_confirmed(record, transaction.now):
            return ""
        if record.runs is Runs.NEITHER:
            return (
                "its source VM may be off and locked: start it (novacron import back "
                f"{record.name}, or {to_start(source_of(transaction, record), record)}), or leave "
                "it off (--confirm-off)"
            )
        if record.runs is Runs.NEW and self.off_for != record.vm:
            return "its source VM is not confirmed off: retry"
        return ""


def is_confirmed(record: Import, now: datetime) -> bool:
    """Return whether a person has just said that an old guest is off."""
    return record.confirmed_at is not None and now - record.confirmed_at < CONFIRMED_FOR


def has_right_here(records: Records, record: Import) -> bool:
    """Return whether the VM here has the right to run, or may have had it before a restore."""
    vm = vm_of(records, record)
    return record.runs is Runs.NEW or (vm is not None and may_be_freed(vm))


def may_be_freed(vm: Vm) -> bool:
    """Return whether only a restore of the control plane holds a VM back; its disks are whole.

    One that is being deleted may be that of a failed start, which never had the right.
    """
    claim = vm.status.backup
    is_whole = not vm.deleting and not (claim is not None and claim.restores)
    return hold_of(vm) is Hold.RESTORED and is_whole


def _lift_hold(transaction: Transaction, record: Import, by: Author) -> None:
    """Record that an old guest is off, which frees a VM that was held back after a restore."""
    vm = vm_of(transaction, record)
    if vm is not None and may_be_freed(vm):
        put_vm(transaction, with_hold(vm, Hold.NONE))
        record = replace(record, runs=Runs.NEW)
        transaction.event("import.started", record.id, by, vm=vm.id)
    transaction.put(replace(record, old_runs_since=None))

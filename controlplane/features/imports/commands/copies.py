"""Begins the copies of imports, and puts them into the index of backups.

The functions below ``RequestCopy`` are effects of the steps in ``sagas/import_copy.py``. The
journal is a backup's, with the source in the place of the node, so that the same limits count both.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.object_names import Records
from controlplane.commands.resources.library import make_named
from controlplane.commands.sagas import NO_ANSWER, Effect, new_saga, open_saga
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import STORAGE_LEVEL, require_level
from controlplane.features.backups.commands.backups import (
    BACKUP_DEADLINE,
    backup_slots,
    journal_of,
    no_backup_slot,
)
from controlplane.features.imports.commands.sources import with_defaults
from controlplane.features.imports.commands.status import (
    COPY,
    check_cloud,
    import_id_of,
    series_of,
    source_of,
    why_already_imported,
    why_busy,
)
from shared.errors import NameTaken, StateConflict
from shared.journals.backups import BackupJournal
from shared.messages.source_vms import keys_in
from shared.model import Operation, OperationState
from shared.parts.cluster.settings import BackupSlots
from shared.records.backups import BACKUPS_MAX, Backup, BackupSeries, BackupTarget, series_id
from shared.records.imports import IMPORTS_MAX, Import, ImportSource, SourceKind


class RequestCopy(Struct, frozen=True, kw_only=True, tag="request_import_copy"):
    """Begins a copy of a VM at a source; the first one makes its import.

    ``wanted`` is the import as it should be. The source remembers ``networks`` and ``pool``.
    ``only_records``: the source has locked the disks, so the journal names no backup.
    Returns the operation's id, also that of the same copy in progress. Raises NotFound, NameTaken,
    StateConflict, UpgradeUnfinished.
    """

    wanted: Import
    networks: dict[str, str | None] = {}
    pool: str | None = None
    only_records: bool = False
    steps: tuple[str, ...]
    no_return: frozenset[str]
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, STORAGE_LEVEL, "imports")
        source = transaction.resource(ImportSource, self.wanted.source)
        known = import_at(transaction.all_of(Import), source.id, self.wanted.key)
        if why := why_disk_in_use(transaction.all_of(Import), source.id, self.wanted.key):
            raise StateConflict(why)
        is_same = known is not None and _request_of(known) == _request_of(self.wanted)
        in_progress = transaction.find(Operation, known.operation) if known and is_same else None
        if in_progress is not None and in_progress.kind == COPY and not in_progress.undoing:
            return in_progress.id
        record = self._made(transaction) if known is None else self._renewed(transaction, known)
        check_cloud(transaction, record, COPY)
        if (remembering := with_defaults(source, self.networks, self.pool)) != source:
            transaction.put(remembering)
        backup = "" if self.only_records else transaction.new_id("backup")
        operation = new_saga(
            transaction,
            COPY,
            target=record.id,
            tenant=transaction.tenant_of_cell(),
            steps=self.steps,
            no_return=self.no_return,
            by=self.by,
            within=BACKUP_DEADLINE,
            journal=BackupJournal(target=source.target, backup=backup),
        )
        open_saga(transaction, operation)
        transaction.put(replace(record, operation=operation.id, failure=""))
        transaction.audit(COPY, record.id, self.by)
        return operation.id

    def _made(self, transaction: Transaction) -> Import:
        if transaction.count(Import) >= IMPORTS_MAX:
            raise StateConflict(
                f"the limit of {IMPORTS_MAX} imports is reached: remove some (novacron import rm)"
            )
        made = make_named(transaction, replace(self.wanted, id=""), self.by)
        return transaction.resource(Import, made)

    def _renewed(self, transaction: Transaction, known: Import) -> Import:
        wanted = self.wanted
        if why := why_busy(transaction, known) or why_already_imported(transaction, known):
            raise StateConflict(f"cannot copy {known.name!r}: {why}")
        check_index_limit(transaction, known)
        if wanted.name != known.name and transaction.by_name(Import, wanted.name):
            raise NameTaken(f"the name {wanted.name!r} is taken by another import")
        return replace(
            known,
            name=wanted.name,
            key=wanted.key,
            old_name=wanted.old_name,
            for_tenant=wanted.for_tenant,
            pool=wanted.pool,
            networks=wanted.networks,
            choices=wanted.choices,
            blueprint=wanted.blueprint,
            # It has the disks of the blueprint before.
            rest="",
        )


def _request_of(record: Import) -> tuple[object, ...]:
    networks = [nic.network for nic in record.blueprint.spec.nics]
    return record.key, record.name, record.for_tenant, record.pool, record.choices, networks


def import_at(imports: Iterable[Import], source_id: str, key: str) -> Import | None:
    """Return the import of a VM. One of bare disks goes by its first disk: others may change."""
    first = keys_in(key)[0]
    own = (each for each in imports if each.source == source_id)
    return next((each for each in own if keys_in(each.key)[0] == first), None)


def why_disk_in_use(imports: Iterable[Import], source_id: str, key: str) -> str:
    """Return which bare disk of a VM is in another import, too; empty if none is."""
    keys = keys_in(key)
    for other in imports:
        used_keys = keys_in(other.key) if other.source == source_id else ()
        if used_keys and used_keys[0] != keys[0] and (shared := sorted({*keys} & {*used_keys})):
            return (
                f"{shared[0]} is a disk of the import {other.name!r}: remove that import first "
                f"(novacron import rm {other.name})"
            )
    return ""


def check_index_limit(records: Records, record: Import) -> None:
    """Raise StateConflict if an import can have no further copy."""
    series = series_of(records, record)
    if series is not None and len(series.backups) >= BACKUPS_MAX:
        raise StateConflict(
            f"there are {BACKUPS_MAX} copies of {record.name!r}, the maximum: delete some "
            "(novacron backup rm)"
        )


def no_copy_slot(
    records: Records, operations: Iterable[Operation], own: Operation, slots: BackupSlots
) -> str:
    """Return why a copy has to wait for other copies and backups; empty if it does not."""

    def vault_of(target_id: str) -> str | None:
        target = records.find(BackupTarget, target_id)
        return None if target is None else target.vault

    others = (
        operation.saga
        for operation in operations
        if isinstance(operation.saga, BackupJournal)
        and operation.id != own.id
        and not operation.undoing
    )
    record = records.find(Import, own.target)
    assert record is not None, "an import is not deleted during its copy"
    vault = vault_of(journal_of(own).target) or ""
    return no_backup_slot(others, record.source, vault, vault_of, slots)


def take_slot(transaction: Transaction, operation: Operation) -> Operation:
    """Count the copy as begun. Raises StateConflict while there is no slot."""
    slots = backup_slots(transaction)
    if why := no_copy_slot(transaction, transaction.all_of(Operation), operation, slots):
        raise StateConflict(why)
    source_id = transaction.resource(Import, operation.target).source
    return replace(operation, saga=replace(journal_of(operation), node=source_id))


def add_copy(backup: Backup) -> Effect:
    """Put a copy that the vault has into the index."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        record = transaction.resource(Import, import_id_of(operation))
        source = source_of(transaction, record)
        target = source.target
        if source.kind is SourceKind.VSPHERE and backup.took_s > 0:
            size_bytes = sum(disk.size_bytes for disk in record.blueprint.disks)
            transaction.put(replace(source, bytes_per_s=round(size_bytes / backup.took_s)))
        series = series_of(transaction, record)
        others = () if series is None else (each for each in series.backups if each.id != backup.id)
        transaction.put(
            BackupSeries(
                id=series_id(record.id, target),
                vm=record.id,
                vm_name=record.name,
                tenant=record.for_tenant,
                target=target,
                backups=tuple(sorted((*others, backup), key=lambda each: each.id)),
                base=backup.id,
            )
        )
        # A cloud's snapshot is consistent also if its guest runs on.
        may_have_run = backup.many_moments or bool(source.cloud_name and operation.kind == COPY)
        transaction.put(replace(record, rest="" if may_have_run else backup.id))
        transaction.event(
            "import.copied",
            record.id,
            Author(operation.by),
            operation=operation.id,
            backup=backup.id,
            many_moments=backup.many_moments,
        )
        return replace(operation, notes=())

    return effect


def note_failure(transaction: Transaction, operation: Operation) -> Operation:
    """Free an import of its failed operation, and record why, unless somebody has cancelled it."""
    record, fault = transaction.resource(Import, import_id_of(operation)), operation.error
    record = replace(record, operation="")
    transaction.put(record)
    if fault is not None and operation.state is not OperationState.CANCELLING:
        transaction.put(replace(record, failure=fault.detail))
        transaction.event(
            "import.failed",
            record.id,
            Author(operation.by),
            operation=operation.id,
            detail=fault.detail,
        )
    waits = (note for note in operation.notes if not note.startswith(NO_ANSWER))
    return replace(operation, notes=tuple(waits))

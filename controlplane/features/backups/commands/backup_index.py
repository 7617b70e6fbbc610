"""Finds backups in the index, takes deleted ones out of it, and records what a check has found."""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, has_level, require_level
from controlplane.features.backups.anomaly import accepted, judged, unheld_ids
from shared.derived.backup_coverage import is_outlier, open_outliers
from shared.errors import NotFound, StateConflict
from shared.journals.backups import BrowseJournal, RestoreJournal, VerifyJournal
from shared.journals.cloud_moves import CloudMoveJournal
from shared.journals.exports import ExportJournal
from shared.model import Operation, Problem, Vm
from shared.records.backups import (
    BACKUPS_MAX,
    Backup,
    BackupFailure,
    BackupSeries,
    BackupTarget,
    Verdict,
    Verification,
)
from shared.text.units import MIB

# The journals of operations that may read a backup, which must not be deleted meanwhile.
ReadingJournal = RestoreJournal | VerifyJournal | ExportJournal | BrowseJournal | CloudMoveJournal


class Source(Struct, frozen=True, kw_only=True):
    """A backup, by the id of its series and its own."""

    series: str
    backup: str


class ForgetBackup(Struct, frozen=True, kw_only=True, tag="forget_backup"):
    """Takes a deleted backup out of the index. Returns its id.

    Raises NotFound; StateConflict while an operation reads it.
    """

    source: Source
    by: Author

    def decide(self, transaction: Transaction) -> str:
        series, backup = backup_in(transaction, self.source)
        for operation in transaction.all_of(Operation):
            journal = operation.saga
            if isinstance(journal, ReadingJournal) and journal.backup == backup.id:
                raise StateConflict(
                    f"{operation.id} is reading {backup.id}: wait for it to finish, or cancel it "
                    f"(novacron op cancel {operation.id})"
                )
        transaction.audit("backup.delete", backup.id, self.by, series.tenant)
        transaction.event(
            "backup.deleted",
            backup.id,
            self.by,
            tenant=series.tenant,
            vm=series.vm,
            vm_name=series.vm_name,
        )
        left = tuple(each for each in series.backups if each.id != backup.id)
        if not left and transaction.find(Vm, series.vm) is None:
            transaction.delete(BackupSeries, series.id)
        else:
            # Without its base, the next backup reads everything.
            base = "" if series.base == backup.id else series.base
            transaction.put(replace(series, backups=left, base=base))
        return backup.id


class AcceptBackup(Struct, frozen=True, kw_only=True, tag="accept_backup"):
    """Ends the alert and the hold of an unusual backup. Returns its id.

    A repeated request does nothing. Raises NotFound, UpgradeUnfinished, StateConflict.
    """

    source: Source
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, REVIEW_LEVEL, "accepting a backup")
        series, backup = backup_in(transaction, self.source)
        if backup.judgement is None or backup.judgement.verdict is not Verdict.UNUSUAL:
            names = ", ".join(
                outlier.id for outlier in open_outliers(series.backups, transaction.now)
            )
            hint = f"; unusual backups of {series.vm_name!r}: {names}" if names else ""
            raise StateConflict(f"{backup.id} is not unusual, so there is nothing to accept{hint}")
        if is_outlier(backup):
            transaction.put(accepted(series, backup))
            transaction.audit("backup.accept", backup.id, self.by, series.tenant)
            _announce(transaction, "backup.accepted", series, backup, self.by)
        return backup.id


def put_judged(transaction: Transaction, series: BackupSeries, now: datetime | None = None) -> None:
    """Write a series with verdicts on its new backups; ``now`` is as for ``judged``.

    Of more than BACKUPS_MAX that are not held, the oldest ones leave the index.
    """
    new = {entry.id for entry in series.backups if entry.judgement is None}
    if has_level(transaction, REVIEW_LEVEL):
        series = judged(series, now)
    if now is None and (dropped := set(unheld_ids(series.backups, transaction.now)[:-BACKUPS_MAX])):
        series = replace(series, backups=tuple(b for b in series.backups if b.id not in dropped))
    transaction.put(series)
    for outlier in open_outliers(series.backups, transaction.now)[-1:]:
        if outlier.id in new:
            _announce(transaction, "backup.unusual", series, outlier, Author("leader"))


def _announce(
    transaction: Transaction, kind: str, series: BackupSeries, backup: Backup, by: Author
) -> None:
    read, kept = backup.read_bytes // MIB, backup.kept_bytes // MIB
    detail = f"it read {read} MiB of {series.vm_name}, and added {kept} MiB to the target"
    transaction.event(
        kind,
        backup.id,
        by,
        tenant=series.tenant,
        vm=series.vm,
        vm_name=series.vm_name,
        detail=detail,
    )


def backup_in(transaction: Transaction, source: Source) -> tuple[BackupSeries, Backup]:
    """Return a backup and its series. Raises NotFound."""
    series = transaction.find(BackupSeries, source.series)
    found = () if series is None else series.backups
    backup = next((each for each in found if each.id == source.backup), None)
    if series is None or backup is None:
        raise NotFound(f"there is no backup {source.backup}: it has been deleted")
    return series, backup


def why_absent(target: BackupTarget, backup: str, detail: str) -> str:
    """Return why a target lacks a backup that the index has; ``detail`` is what its vault says.

    It may be all that a vault sees of a target whose file system is not mounted.
    """
    why = target.problem or f"is its file system mounted? ({detail})"
    return f"backup target {target.name!r} does not have {backup} at the moment: {why}"


def put_verification(transaction: Transaction, source: Source, found: Verification) -> None:
    """Record the result of a check; does nothing if the backup was deleted meanwhile."""
    _change(
        transaction, source, lambda backup: replace(backup, verification=found, check_failure=None)
    )


def put_check_failure(transaction: Transaction, source: Source, fault: Problem) -> None:
    """Record why a check could not be made; what earlier ones have found stays."""

    def failed(backup: Backup) -> Backup:
        return replace(
            backup, check_failure=counted_failure(backup.check_failure, fault, transaction.now)
        )

    _change(transaction, source, failed)


def counted_failure(before: BackupFailure | None, fault: Problem, now: datetime) -> BackupFailure:
    """Return the record of one more failure in a row."""
    count = 1 if before is None else before.count + 1
    return BackupFailure(at=now, code=fault.code, detail=fault.detail, count=count)


def _change(transaction: Transaction, source: Source, change: Callable[[Backup], Backup]) -> None:
    """Change a backup's entry, if it still has one."""
    series = transaction.find(BackupSeries, source.series)
    if series is None:
        return
    backups = tuple(
        change(backup) if backup.id == source.backup else backup for backup in series.backups
    )
    transaction.put(replace(series, backups=backups))

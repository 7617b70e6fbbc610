"""Records the copies of targets in buckets, and begins the recovery of a target from one."""

from __future__ import annotations

from datetime import timedelta

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.sagas import new_saga, open_saga
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, require_level
from controlplane.features.backups.commands.backup_targets import (
    CreateBackupTarget,
    MoveBackupTarget,
)
from shared.errors import StateConflict
from shared.journals.backups import FetchJournal
from shared.model import Operation
from shared.parts.cluster.buckets import CopyState
from shared.records.backups import BackupSeries, BackupTarget

RECOVER = "backup_target.recover"
# Downloads 10 TiB at 50 Mbit/s.
RECOVER_DEADLINE = timedelta(days=30)
COPIES = "a copy of backups in a bucket"


class RecordCopy(Struct, frozen=True, kw_only=True, tag="record_backup_copy"):
    """Records that a vault has begun or changed a target's copy, or with None that it has stopped.

    Returns the target's id. Raises NotFound, UpgradeUnfinished.
    """

    target_id: str
    copy: CopyState | None
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, REVIEW_LEVEL, COPIES)
        target = transaction.resource(BackupTarget, self.target_id)
        transaction.put(replace(target, copy=self.copy))
        if self.copy is None:
            transaction.audit("backup_target.stop_copy", target.id, self.by)
            transaction.event("backup_target.copy_stopped", target.id, self.by, name=target.name)
        else:
            transaction.audit("backup_target.copy", target.id, self.by)
            transaction.event("backup_target.copy_set", target.id, self.by, name=target.name)
        return target.id


class MarkOffSite(Struct, frozen=True, kw_only=True):
    """``whole`` has the ids of the backups that are in the bucket, by the id of their series."""

    whole: dict[str, tuple[str, ...]]

    def decide(self, transaction: Transaction) -> None:
        for series_id, whole in self.whole.items():
            series = transaction.find(BackupSeries, series_id)
            if series is not None:
                backups = tuple(replace(it, off_site=it.id in whole) for it in series.backups)
                transaction.put(replace(series, backups=backups))


class RequestRecovery(Struct, frozen=True, kw_only=True, tag="request_target_recovery"):
    """Begins to follow a vault's download. Returns the operation's id.

    Raises StateConflict, UpgradeUnfinished.
    """

    journal: FetchJournal
    steps: tuple[str, ...]
    no_return: frozenset[str]
    notes: tuple[str, ...] = ()
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, REVIEW_LEVEL, COPIES)
        new = self.journal
        for other in transaction.all_of(Operation):
            it = other.saga
            if isinstance(it, FetchJournal) and (
                it.name == new.name or (it.vault, it.to) == (new.vault, new.to)
            ):
                raise StateConflict(
                    f"{other.id} is recovering {it.name} to {it.to}: wait for it to finish, or "
                    f"cancel it (novacron op cancel {other.id})"
                )
        operation = new_saga(
            transaction,
            RECOVER,
            target=new.target,
            tenant=transaction.tenant_of_cell(),
            steps=self.steps,
            no_return=self.no_return,
            by=self.by,
            within=RECOVER_DEADLINE,
            journal=new,
            notes=self.notes,
        )
        open_saga(transaction, replace(operation, target_name=new.name))
        transaction.audit(RECOVER, new.target, self.by)
        return operation.id


def registration(
    journal: FetchJournal, known: BackupTarget | None, by: Author
) -> CreateBackupTarget | MoveBackupTarget:
    """Return the command that makes a recovered directory the target."""
    if known is not None:
        return MoveBackupTarget(target_id=known.id, vault=journal.vault, url=journal.to, by=by)
    target = BackupTarget(
        id=journal.target,
        name=journal.name,
        created_at=journal.at,
        vault=journal.vault,
        url=journal.to,
    )
    return CreateBackupTarget(target=target, by=by)

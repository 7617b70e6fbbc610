"""Records the backups of the control plane that are stored in backup targets."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.cluster.cluster import note_backup
from controlplane.commands.transaction import Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, has_level
from shared.records.backups import BackupTarget


class RecordOwnBackup(Struct, frozen=True, kw_only=True):
    """Records that a target has a backup of the control plane, made at ``at``.

    It has the tenant keys up to the number ``keys``.
    """

    target_id: str
    at: datetime
    keys: int
    is_daily: bool
    interval_s: int

    def decide(self, transaction: Transaction) -> None:
        target, cluster = transaction.find(BackupTarget, self.target_id), transaction.cluster()
        if target is None or cluster is None:
            return
        if self.is_daily:
            target = replace(target, control_plane_at=self.at)
        if has_level(transaction, REVIEW_LEVEL):
            target = replace(
                target, control_plane_newest_at=self.at, control_plane_interval_s=self.interval_s
            )
        transaction.put(target)
        note_backup(transaction, cluster, self.at, self.keys)

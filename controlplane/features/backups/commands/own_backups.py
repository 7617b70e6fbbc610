"""Records the backups of the control plane that are stored in backup targets."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.transaction import Transaction
from shared.records.backups import BackupTarget


class RecordOwnBackup(Struct, frozen=True, kw_only=True):
    """Records that a target has a backup of the control plane, made at ``at``."""

    target_id: str
    at: datetime

    def decide(self, transaction: Transaction) -> None:
        target, cluster = transaction.find(BackupTarget, self.target_id), transaction.cluster()
        if target is None or cluster is None:
            return
        transaction.put(replace(target, control_plane_at=self.at))
        if cluster.backed_up_at is None or cluster.backed_up_at < self.at:
            transaction.put(replace(cluster, backed_up_at=self.at))

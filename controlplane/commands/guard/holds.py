"""Says why automation is on hold, and records the beginning and the end of a hold."""

from __future__ import annotations

import enum
from datetime import datetime

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.restored import RECOVERING
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, has_level
from shared.errors import StateConflict
from shared.parts.attachments import VmSnapshot
from shared.parts.restores import ClockDoubt
from shared.records.backups import Backup
from shared.records.cluster import Cluster


class HoldCause(enum.Enum):
    """Each value says until when the hold lasts."""

    RESTORE = "until the restore is reviewed (novacron cluster restore-review)"
    CLOCK = "while the leader's clock is in doubt"
    SHUTDOWN = "while the cluster is shut down"


class Hold(Struct, frozen=True):
    """It began at ``since``. ``until`` is the date of a clock in doubt, which may be far behind."""

    cause: HoldCause
    since: datetime
    until: datetime | None = None

    def may_prune(self, part: Backup | VmSnapshot) -> bool:
        """Return whether a backup or snapshot is subject to retention, and was made in the hold."""
        if isinstance(part, VmSnapshot) and not (part.schedule or part.replaced):
            return False
        made_at = part.at if isinstance(part, Backup) else part.created_at
        return self.since <= made_at and (self.until is None or made_at <= self.until)


def restore_hold(cluster: Cluster | None) -> Hold | None:
    """Return the hold of a restore that nobody has confirmed."""
    restored = None if cluster is None else cluster.restored
    if restored is None or not restored.awaits_review:
        return None
    return Hold(HoldCause.RESTORE, restored.at)


def shutdown_hold(cluster: Cluster | None) -> Hold | None:
    shutdown = None if cluster is None else cluster.shutdown
    return None if shutdown is None else Hold(HoldCause.SHUTDOWN, shutdown.since)


class ConfirmRestore(Struct, frozen=True, kw_only=True, tag="confirm_restore"):
    """Ends the hold of the restore that began ``epoch``, and returns the cluster's id.

    A repeated request does nothing. It only clears a field, so it needs no schema level. Raises
    StateConflict.
    """

    epoch: int
    by: Author

    def decide(self, transaction: Transaction) -> str:
        cluster = transaction.cluster()
        if cluster is None or cluster.restored is None:
            raise StateConflict("the cluster was never restored, so there is nothing to confirm")
        if cluster.epoch != self.epoch:
            raise StateConflict(
                f"the review was of epoch {self.epoch}, but the last restore began epoch "
                f"{cluster.epoch}: review that one (novacron cluster restore-review)"
            )
        if cluster.restored.recovering:
            raise StateConflict(RECOVERING)
        if cluster.restored.awaits_review:
            restored = replace(cluster.restored, awaits_review=False)
            transaction.put(replace(cluster, restored=restored))
            transaction.audit("cluster.confirm_restore", cluster.id, self.by)
            transaction.event("cluster.restore_confirmed", cluster.id, self.by, epoch=self.epoch)
        return cluster.id


class NoteClockDoubt(Struct, frozen=True, kw_only=True):
    """Publishes the leader's doubt about its clock, or with None its end.

    The hold does not depend on this record: the applier compares the clocks for each commit.
    """

    doubt: ClockDoubt | None

    def decide(self, transaction: Transaction) -> None:
        cluster, by = transaction.cluster(), Author("leader")
        if cluster is None or not has_level(transaction, REVIEW_LEVEL):
            return
        if self.doubt is None and cluster.clock_doubt is not None:
            transaction.event("cluster.clock_trusted", cluster.id, by)
        elif self.doubt is not None and cluster.clock_doubt is None:
            transaction.event("cluster.clock_doubted", cluster.id, by, detail=self.doubt.detail)
        if self.doubt != cluster.clock_doubt:
            transaction.put(replace(cluster, clock_doubt=self.doubt))

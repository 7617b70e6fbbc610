"""Purges deleted VMs and volumes, and records what their nodes know of them."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.deleted.keeping import keep_s_of, leave_files, record_purge
from controlplane.commands.resources.returning_records import forget_deleted
from controlplane.commands.restored import RECOVERING, is_recovering
from controlplane.commands.transaction import Author, Transaction
from controlplane.features.undelete.rules import KEPT_MAX, is_confirmed, why_orphaned
from shared.derived.deleted import pools_of_deleted, without_pools
from shared.derived.vm_properties import may_have_run
from shared.errors import NotFound, StateConflict
from shared.messages.deleted import MarkResult
from shared.parts.deletion import DeletionMark, MarkState
from shared.parts.expiry import Retention
from shared.parts.restores import NUMBERS_PER_S
from shared.records.deleted import Deleted, KeptImage, PurgeCause
from shared.records.identity import Tenant
from shared.records.images import Image

LEADER = Author("leader")
_DETAILS = {
    PurgeCause.REQUEST: "on request",
    PurgeCause.AGE: "its retention is over",
    PurgeCause.SPACE: "its storage pool is low on space",
    PurgeCause.LIMIT: f"its tenant has more than {KEPT_MAX} deleted ones",
    PurgeCause.ORPHANED: "its node was removed",
    PurgeCause.EMPTY: "it has no disks on its node",
}


def recovered_epoch(transaction: Transaction) -> int:
    """Return the cluster's epoch. Raises StateConflict until its nodes have reported their VMs."""
    cluster = transaction.cluster()
    if cluster is None or is_recovering(cluster):
        raise StateConflict(RECOVERING)
    return cluster.epoch


def check_not_undeleted(transaction: Transaction, deleted: Deleted) -> None:
    """Raise StateConflict if a node has it as a VM, or as a VM's volume, since the backup."""
    if transaction.unrecorded.has(deleted.id):
        raise StateConflict(
            f"{deleted.name!r} was undeleted after the restored cluster backup: an administrator "
            "can recover it (novacron cluster restore-review)"
        )


def unchanged(transaction: Transaction, item_id: str, number: int) -> Deleted:
    """Return a deleted VM or volume that still has a number. Raises NotFound, StateConflict."""
    deleted = transaction.find(Deleted, item_id)
    if deleted is None:
        raise NotFound(f"{item_id} has just been purged or undeleted")
    if deleted.number != number:
        raise StateConflict(f"the record of {deleted.name!r} has just changed: try again")
    return deleted


def begin_purge(transaction: Transaction, deleted: Deleted, cause: PurgeCause, by: Author) -> None:
    detail = why_orphaned(transaction, deleted) or _DETAILS[cause]
    record_purge(transaction, deleted, cause, detail, by)


class Purge(Struct, frozen=True, kw_only=True, tag="purge_deleted"):
    """Begins a purge, and returns the id. Raises NotFound, StateConflict.

    If no node knew it as deleted after a restore, a person's request deletes only its record.
    """

    item_id: str
    by: Author
    cause: PurgeCause = PurgeCause.REQUEST

    def decide(self, transaction: Transaction) -> str:
        if self.cause is PurgeCause.ORPHANED:
            transaction.check_readable(Tenant, Image, KeptImage)
        epoch, deleted = recovered_epoch(transaction), transaction.find(Deleted, self.item_id)
        if deleted is None:
            raise NotFound(f"{self.item_id} has just been purged or undeleted")
        if deleted.purge is not None:
            return deleted.id
        check_not_undeleted(transaction, deleted)
        is_doubted = deleted.doubted_in == epoch and self.cause is PurgeCause.REQUEST
        if not (is_doubted or is_confirmed(deleted, epoch)):
            raise StateConflict(
                f"the nodes of {deleted.name!r} have not confirmed its deletion since the cluster "
                "restore: wait until all that have its storage pools are online"
            )
        begin_purge(transaction, deleted, self.cause, self.by)
        if is_doubted:
            forget_deleted(transaction, deleted.id)
        return deleted.id


class CountRetention(Struct, frozen=True, kw_only=True):
    """Adds the time that the leader has watched since ``seen``, and purges at the end.

    Raises NotFound, StateConflict.
    """

    item_id: str
    number: int
    seen: Retention
    watched_s: int

    def decide(self, transaction: Transaction) -> None:
        epoch, deleted = (
            recovered_epoch(transaction),
            unchanged(transaction, self.item_id, self.number),
        )
        if deleted.retention != self.seen or deleted.epoch != epoch or deleted.purge is not None:
            raise StateConflict(f"the retention of {deleted.name!r} has changed")
        kept_s = self.seen.kept_s + self.watched_s
        if kept_s >= keep_s_of(transaction):
            Purge(item_id=deleted.id, by=LEADER, cause=PurgeCause.AGE).decide(transaction)
        else:
            retention = Retention(kept_s=kept_s, at=transaction.now, epoch=epoch)
            transaction.put(replace(deleted, retention=retention))


class Renumber(Struct, frozen=True, kw_only=True):
    """Has ``node`` record a deletion under a new number, which voids undeletes in progress.

    Raises NotFound, StateConflict.
    """

    item_id: str
    number: int
    node: str

    def decide(self, transaction: Transaction) -> None:
        epoch, deleted = (
            recovered_epoch(transaction),
            unchanged(transaction, self.item_id, self.number),
        )
        if epoch not in (deleted.epoch, deleted.doubted_in):
            raise StateConflict(f"the deletion of {deleted.name!r} is not confirmed")
        transaction.put(replace(_renumbered(deleted, epoch, deleted.number), node=self.node))


def _renumbered(deleted: Deleted, epoch: int, above: int) -> Deleted:
    number = max(above, deleted.number, epoch * NUMBERS_PER_S) + 1
    return replace(deleted, number=number, used_bytes=None)


class LeaveFiles(Struct, frozen=True, kw_only=True):
    """Gives up the files in pools that no node has any more. Raises NotFound, StateConflict."""

    item_id: str
    number: int
    pools: tuple[str, ...]

    def decide(self, transaction: Transaction) -> None:
        leave_files(
            transaction, unchanged(transaction, self.item_id, self.number), self.pools, LEADER
        )


class NoteMarked(Struct, frozen=True, kw_only=True):
    """Records that a node knows a deletion. Raises NotFound, StateConflict."""

    item_id: str
    number: int
    result: MarkResult

    def decide(self, transaction: Transaction) -> None:
        deleted = unchanged(transaction, self.item_id, self.number)
        measured = self.result.used_bytes
        used = {pool: measured.get(pool, 0) for pool in sorted(pools_of_deleted(deleted))}
        deleted = replace(
            deleted, used_bytes=used, is_partly_measured=used.keys() > measured.keys()
        )
        transaction.put(deleted)
        never_ran = deleted.vm is not None and not may_have_run(deleted.vm)
        if never_ran and self.result.missing and deleted.purge is None:
            begin_purge(transaction, deleted, PurgeCause.EMPTY, LEADER)


class EndPurge(Struct, frozen=True, kw_only=True):
    """Deletes the record once its files are gone, or notes that those in ``pools`` are.

    Raises NotFound, StateConflict.
    """

    item_id: str
    number: int
    retained: tuple[str, ...] = ()
    pools: tuple[str, ...] = ()

    def decide(self, transaction: Transaction) -> None:
        deleted = unchanged(transaction, self.item_id, self.number)
        if deleted.purge is None:
            raise StateConflict(f"{deleted.name!r} is not being purged")
        if self.retained:
            kind, tenant, files = deleted.kind, deleted.tenant, list(self.retained)
            transaction.event(f"{kind}.files_kept", deleted.id, LEADER, tenant=tenant, files=files)
        if self.pools:
            transaction.put(without_pools(deleted, self.pools))
        else:
            forget_deleted(transaction, deleted.id)


class ConfirmDeletion(Struct, frozen=True, kw_only=True):
    """Applies the ``latest`` mark of the nodes that may have a restored record's files.

    ``is_certain``: no undelete can have escaped these nodes. The retention starts over. Raises
    NotFound, StateConflict.
    """

    item_id: str
    number: int
    latest: DeletionMark | None
    is_certain: bool = True

    def decide(self, transaction: Transaction) -> None:
        epoch, deleted = (
            recovered_epoch(transaction),
            unchanged(transaction, self.item_id, self.number),
        )
        latest = self.latest
        state = None if latest is None else latest.state
        # No node has a mark of a deletion that has ended only since the restore.
        if latest is None and deleted.deletion.is_restored and not deleted.doubted_in:
            state = MarkState.DELETED
        is_gone = state is MarkState.PURGED or (state is MarkState.DELETED and self.is_certain)
        # An undelete by a person, too, needs a number above those that the nodes know.
        deleted = _renumbered(deleted, epoch, 0 if latest is None else latest.number)
        deleted = replace(deleted, deletion=replace(deleted.deletion, is_restored=False))
        if not is_gone or transaction.unrecorded.has(deleted.id):
            transaction.put(replace(deleted, epoch=0, doubted_in=epoch, purge=None))
            return
        retention = Retention(at=transaction.now, epoch=epoch)
        transaction.put(deleted := replace(deleted, epoch=epoch, doubted_in=0, retention=retention))
        if state is MarkState.PURGED and deleted.purge is None:
            begin_purge(transaction, deleted, PurgeCause.EMPTY, LEADER)

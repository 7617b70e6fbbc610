"""Changes the cluster's own record, its first API key, its history and its term."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import HARDWARE_LEVEL
from shared.errors import StateConflict, Unavailable
from shared.records.cluster import Cluster
from shared.records.identity import ApiKey, default_tenant

# One transaction holds 128 writes; the commit marker and other commands need some too.
TRIM_MAX = 100


class BootstrapCluster(Struct, frozen=True, kw_only=True):
    """Writes the cluster record and the first API key; does nothing if the cluster exists."""

    cluster: Cluster
    admin_key: ApiKey
    by: Author

    def decide(self, transaction: Transaction) -> None:
        if transaction.cluster() is not None:
            return
        transaction.put(self.cluster)
        transaction.put(self.admin_key)
        if self.cluster.schema_level >= HARDWARE_LEVEL:
            transaction.put(default_tenant(transaction.now))
        transaction.event("cluster.made", self.cluster.id, self.by, cell=self.cluster.cell)


class StepDown(Struct, frozen=True, kw_only=True, tag="step_down"):
    """Lets the leader end its term; returns the cluster's id.

    ``term`` and ``leader`` are those that the client saw: a leader elected since then is not the
    one that was meant, and stays. Raises StateConflict, Unavailable.
    """

    term: str
    leader: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        cluster = transaction.cluster()
        if cluster is None:
            raise Unavailable("the cluster's record does not exist yet: try again in a few seconds")
        if transaction.term is not None and str(transaction.term) != self.term:
            raise StateConflict(
                f"term {self.term} has ended: the current one is {transaction.term}"
            )
        transaction.audit("cluster.step_down", cluster.id, self.by)
        transaction.event(
            "cluster.leader_stepped_down",
            cluster.id,
            self.by,
            replica=self.leader,
            term=self.term,
        )
        transaction.give_up_term()
        return cluster.id


class RecordStoreRepair(Struct, frozen=True, kw_only=True, tag="record_store_repair"):
    """Records who repaired the store, and the result; returns the cluster's id."""

    before_bytes: int
    after_bytes: int
    skipped: tuple[str, ...]
    by: Author

    def decide(self, transaction: Transaction) -> str:
        cluster = transaction.cluster()
        if cluster is None:
            raise Unavailable("the cluster's record does not exist yet: try again in a few seconds")
        transaction.audit("cluster.repair_store", cluster.id, self.by)
        transaction.event(
            "cluster.store_repaired",
            cluster.id,
            self.by,
            before_bytes=self.before_bytes,
            after_bytes=self.after_bytes,
            skipped=list(self.skipped),
        )
        return cluster.id


def note_backup(transaction: Transaction, cluster: Cluster, at: datetime, keys: int) -> None:
    """Record a backup of the control plane that has the tenant keys up to the number ``keys``."""
    known = cluster.backed_up_at
    # A date in the future is from a wrong clock, and would hide that backups are overdue.
    newest = known if known is not None and at <= known <= transaction.now else at
    noted = replace(cluster, backed_up_at=newest, backed_up_keys=max(keys, cluster.backed_up_keys))
    if noted != cluster:
        transaction.put(noted)


class RecordBackup(Struct, frozen=True, kw_only=True, tag="record_backup"):
    """Records that somebody has downloaded a whole backup, made at ``at``.

    It has the tenant keys up to the number ``keys``. Does nothing before the upgrade is finalized:
    the previous release would drop the date.
    """

    at: datetime
    keys: int = 0
    by: Author

    def decide(self, transaction: Transaction) -> None:
        cluster = transaction.cluster()
        if cluster is None or cluster.schema_level < HARDWARE_LEVEL:
            return
        note_backup(transaction, cluster, self.at, self.keys)
        transaction.audit("cluster.backup", cluster.id, self.by)
        transaction.event("cluster.backed_up", cluster.id, self.by)


class TrimHistory(Struct, frozen=True, kw_only=True):
    """Deletes history that a majority of the replicas has copied."""

    seqs: tuple[int, ...]

    def decide(self, transaction: Transaction) -> None:
        assert len(self.seqs) <= TRIM_MAX, "the trimmer works in steps"
        transaction.trim_history(list(self.seqs))

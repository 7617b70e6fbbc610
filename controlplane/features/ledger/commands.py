"""Opens the ledger and closes its days. The transaction itself notes all other changes."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.restored import is_recovering
from controlplane.commands.transaction import Transaction
from controlplane.commands.upgrade import STORAGE_LEVEL, TOPOLOGY_LEVEL, has_level, require_level
from shared.errors import StateConflict
from shared.model import Vm
from shared.records.ledger import LEDGER, Closing, LedgerHead, seconds_of
from shared.records.volumes import Volume

# With as many labels as VMs may have, these still fit into one value of etcd.
HOLDINGS_AT_ONCE = 100


class BeginBalance(Struct, frozen=True, kw_only=True):
    """Begins an opening balance, and returns the ids of the VMs and volumes that it still lacks.

    ``after_seq`` is an entry of history from before this command. Raises StateConflict,
    UpgradeUnfinished.
    """

    after_seq: int

    def decide(self, transaction: Transaction) -> tuple[str, ...]:
        require_level(transaction, STORAGE_LEVEL, "the ledger")
        if is_recovering(transaction.cluster()):
            raise StateConflict(
                "it is not yet known which VMs are running after the cluster restore"
            )
        if transaction.find(LedgerHead, LEDGER) is None:
            transaction.put(LedgerHead(first_seq=self.after_seq, seq=self.after_seq))
        transaction.order_note(begins=True)
        ids = sorted(each.id for kind in (Vm, Volume) for each in transaction.all_of(kind))
        return ContinueBalance(ids=tuple(ids)).decide(transaction)


class ContinueBalance(Struct, frozen=True, kw_only=True):
    """Notes the holdings of the first ``ids`` and returns the others; the last completes it."""

    ids: tuple[str, ...]

    def decide(self, transaction: Transaction) -> tuple[str, ...]:
        rest = self.ids[HOLDINGS_AT_ONCE:]
        transaction.order_note(balance=self.ids[:HOLDINGS_AT_ONCE], completes=not rest)
        if not rest:
            head, cluster = transaction.find(LedgerHead, LEDGER), transaction.cluster()
            if head is None or cluster is None:
                raise StateConflict("no opening balance of the ledger has begun")
            begun_s = head.begun_s or seconds_of(transaction.now)
            head = replace(head, has_volume_labels=has_level(transaction, TOPOLOGY_LEVEL))
            transaction.put(replace(head, begun_s=begun_s, epoch=cluster.epoch))
        return rest


class CloseDay(Struct, frozen=True, kw_only=True):
    """Closes the day after that of the digest ``previous``; the next begins after ``seq``.

    Raises StateConflict if it is closed already.
    """

    closing: Closing
    previous: bytes
    seq: int

    def decide(self, transaction: Transaction) -> None:
        head, closing = transaction.find(LedgerHead, LEDGER), self.closing
        if head is None or head.digest != self.previous:
            raise StateConflict(f"ledger day {closing.day} is already closed")
        transaction.put(replace(head, day=closing.day, digest=closing.digest, seq=self.seq))
        transaction.order_note(closing=closing)

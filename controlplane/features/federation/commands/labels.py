"""Stores the name and labels that rules read while this cluster is in no federation."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, has_level, require_level
from shared.errors import StateConflict
from shared.records.federation import MEMBERSHIP, Cell, Membership

# The result of SetCellLabels, by which a repeated request finds its response.
OWN_LABELS = "own-labels"


class SetCellLabels(Struct, frozen=True, kw_only=True, tag="set_cell_labels"):
    """Replaces the labels. Raises UpgradeUnfinished; StateConflict in a federation."""

    labels: dict[str, str]
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, REVIEW_LEVEL, "labelling a cluster outside a federation")
        hubs = (cell for cell in transaction.all_of(Cell) if cell.is_hub)
        if own := transaction.find(Membership, MEMBERSHIP) or next(hubs, None):
            raise StateConflict(
                f"this cluster is in a federation: change its labels at the hub (novacron cell "
                f"set {own.name} --label KEY=VALUE)"
            )
        cluster = transaction.cluster()
        assert cluster is not None, "a request was authenticated"
        transaction.put(replace(cluster, cell_labels=self.labels))
        transaction.audit("cluster.set_cell_labels", cluster.id, self.by)
        return OWN_LABELS


def keep_labels(transaction: Transaction, own: Membership | Cell) -> None:
    """Retain the name and labels of a record that is deleted: VMs may need them to get a node."""
    cluster = transaction.cluster()
    if cluster is not None and has_level(transaction, REVIEW_LEVEL):
        transaction.put(replace(cluster, cell_name=own.name, cell_labels=own.labels))

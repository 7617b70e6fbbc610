"""Puts and deletes the series of standbys, together with the room that their nodes promise."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from msgspec.structs import replace

from controlplane.commands.transaction import Transaction
from shared.model import Node
from shared.standbys import StandbyDisk, StandbySeries, gib_by_pool


def retire(transaction: Transaction, series: Iterable[StandbySeries]) -> None:
    """Have series deleted: nothing starts from their copies any more."""
    for each in series:
        if each.node:
            put_series(transaction, replace(each, deleting=True, copies=(), problem=""))
        else:
            delete_series(transaction, each)


def put_series(transaction: Transaction, series: StandbySeries) -> None:
    before = transaction.find(StandbySeries, series.id)
    if series != before:
        transaction.put(series)
        _promise(transaction, series.node, () if before is None else before.disks, series.disks)


def delete_series(transaction: Transaction, series: StandbySeries) -> None:
    transaction.delete(StandbySeries, series.id)
    _promise(transaction, series.node, series.disks, ())


def _promise(
    transaction: Transaction,
    node_id: str,
    before: tuple[StandbyDisk, ...],
    after: tuple[StandbyDisk, ...],
) -> None:
    node = transaction.find(Node, node_id)
    if node is None or before == after:
        return
    promised = Counter(node.standby_gib) + Counter(gib_by_pool(after))
    transaction.put(replace(node, standby_gib=dict(promised - Counter(gib_by_pool(before)))))

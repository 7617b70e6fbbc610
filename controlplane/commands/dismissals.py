"""Deletes a VM or volume together with the dismissals of its recommendations."""

from __future__ import annotations

from controlplane.commands.transaction import Transaction
from shared.model import Vm
from shared.records.recommendations import Dismissals
from shared.records.volumes import Volume


def delete_with_dismissals(transaction: Transaction, record: Vm | Volume) -> None:
    transaction.delete(type(record), record.id)
    if transaction.find(Dismissals, record.id) is not None:
        transaction.delete(Dismissals, record.id)

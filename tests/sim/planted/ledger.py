"""Bugs by which the ledger is not what was committed."""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Any
from unittest.mock import patch

from controlplane.commands.transaction import Transaction
from controlplane.reconcilers.cluster.ledger import CloseDays
from shared.ledger import LedgerEntry
from shared.ledger_head import LedgerHead
from shared.model import HistoryEntry


def change_has_no_entry() -> AbstractContextManager[Any]:
    """A change of a VM is not noted if its transaction has no entry that could carry the note."""
    with_note = Transaction._with_note

    def thrifty(transaction: Transaction) -> list[HistoryEntry]:
        entries = with_note(transaction)
        if any(transaction.changes_of(LedgerHead)):
            return entries
        return [each for each in entries if not isinstance(each, LedgerEntry)]

    return patch.object(Transaction, "_with_note", thrifty)


def day_is_closed_too_early() -> AbstractContextManager[Any]:
    """A day does not wait for a node that has fallen silent in it."""
    return patch.object(CloseDays, "_doubt_since", lambda _: None)

"""Bugs by which the ledger is not what was committed."""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Any
from unittest.mock import patch

from controlplane.commands import transaction
from controlplane.commands.holdings import Changed, NoteOrder, note_of
from controlplane.features.ledger.reconcilers import CloseDays
from shared.model import Vm
from shared.records.ledger import Note


def change_has_no_entry() -> AbstractContextManager[Any]:
    """A transaction that gives a VM another node is not noted."""

    def forgetful(changed: Changed, order: NoteOrder) -> Note | None:
        for before, after in changed.changes_of(Vm):
            if before and after and before.status.node not in (None, after.status.node):
                return None
        return note_of(changed, order)

    return patch.object(transaction, "note_of", forgetful)


def day_is_closed_too_early() -> AbstractContextManager[Any]:
    """A day does not wait for a node that has fallen silent in it."""
    return patch.object(CloseDays, "_unfenced_since", lambda _: None)

"""Records which cell a request to create a VM goes to, before that cell is asked.

A choice is an ``IdempotencyRecord``, so it has the same limit, retention and cleanup. Its result is
the cell id, followed by the id of the attempt for as long as there was only one. Decision 77 lists
the failures at each step.
"""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.preconditions import RequestKey, check_room, check_same, is_retained
from controlplane.commands.transaction import Transaction
from controlplane.commands.upgrade import TOPOLOGY_LEVEL, require_level
from shared.records.idempotency import IdempotencyRecord


def chosen_cell(choice: IdempotencyRecord) -> str:
    """Return the cell id in a choice."""
    return choice.result.partition(" ")[0]


class ChooseCell(Struct, frozen=True, kw_only=True, tag="choose_cell"):
    """Returns the id of the cell that ``attempt`` may ask: the recorded one, else ``cell_id``.

    A second attempt makes the choice final. An empty ``cell_id`` records no new choice. Raises
    IdempotencyKeyReused, Overloaded, UpgradeUnfinished.
    """

    key: RequestKey
    cell_id: str
    attempt: str

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, TOPOLOGY_LEVEL, "global placement")
        stored = transaction.find(IdempotencyRecord, self.key.id)
        if stored is not None and is_retained(transaction, stored, transaction.now):
            check_same(stored, self.key)
            cell_id = chosen_cell(stored)
            if stored.result != cell_id:
                transaction.put(replace(stored, result=cell_id))
            return cell_id
        if self.cell_id:
            if stored is None:
                check_room(transaction)
            choice = IdempotencyRecord(
                id=self.key.id,
                principal=self.key.principal,
                fingerprint=self.key.fingerprint,
                result=f"{self.cell_id} {self.attempt}",
                created_at=transaction.now,
            )
            transaction.put(choice)
        return self.cell_id


class ReleaseChoice(Struct, frozen=True, kw_only=True, tag="release_choice"):
    """Deletes a choice if ``attempt``, which certainly created nothing, was its only one.

    Returns the cell id if the choice stays, since another attempt may have created the VM.
    """

    key_id: str
    attempt: str

    def decide(self, transaction: Transaction) -> str:
        stored = transaction.find(IdempotencyRecord, self.key_id)
        if stored is None:
            return ""
        if stored.result != f"{chosen_cell(stored)} {self.attempt}":
            return chosen_cell(stored)
        transaction.delete(IdempotencyRecord, self.key_id)
        return ""

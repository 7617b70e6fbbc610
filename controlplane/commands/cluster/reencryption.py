"""Stores a record whose secrets were encrypted again under a new key."""

from __future__ import annotations

from msgspec import Struct

from controlplane.commands.transaction import Transaction
from shared.model import Record


class Reencrypt(Struct, frozen=True, kw_only=True):
    """Replaces a record unless it has changed meanwhile; the next pass takes it then."""

    before: Record
    after: Record

    def decide(self, transaction: Transaction) -> None:
        if transaction.find(type(self.before), self.before.id) == self.before:
            transaction.put(self.after)

"""Stores the preferences that the web console keeps for each account."""

from __future__ import annotations

import hashlib

from msgspec import Struct

from controlplane.commands.transaction import Transaction
from controlplane.commands.upgrade import HARDWARE_LEVEL, require_level
from shared.errors import PreconditionFailed
from shared.records.identity import Preferences

# The preferences of an account that has stored none.
NONE_YET = "{}"
_TAG_BYTES = 12


class SetPreferences(Struct, frozen=True, kw_only=True, tag="set_preferences"):
    """Replaces the preferences of an account, or of a key of ``novacron init``; returns its id.

    ``expected`` are tags, one of which the present preferences must have. There is no audit record:
    they decide nothing, and change whenever somebody sorts a table. Raises PreconditionFailed,
    UpgradeUnfinished.
    """

    owner: str
    text: str
    expected: tuple[str, ...] | None = None

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, HARDWARE_LEVEL, "preferences")
        stored = transaction.find(Preferences, self.owner)
        known = NONE_YET if stored is None else stored.text
        if self.expected is not None and tag_of(known.encode()) not in self.expected:
            raise PreconditionFailed(
                "the preferences have changed since the ETag in If-Match: read them again, then "
                "repeat the request"
            )
        if known != self.text:
            transaction.put(Preferences(id=self.owner, text=self.text))
        return self.owner


def tag_of(document: bytes) -> str:
    """Return what tells one version of a document from others: a hash of its content."""
    return hashlib.blake2b(document, digest_size=_TAG_BYTES).hexdigest()

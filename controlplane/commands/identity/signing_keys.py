"""Adds keys that sign access tokens, and deletes those that no valid token needs."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime, timedelta

from msgspec import Struct

from controlplane.commands.transaction import Transaction
from controlplane.commands.upgrade import HARDWARE_LEVEL, has_level
from shared.records.identity import SigningKey

# A new key signs for this long.
SIGNS_FOR = timedelta(days=30)
# A new key does not sign until every replica, and every reader of /jwks.json, may have read it.
PUBLISHED_BEFORE = timedelta(minutes=10)
# The last token of an old key is valid for up to an hour after that.
RETAINED_AFTER = timedelta(hours=2)


class RotateSigningKey(Struct, frozen=True, kw_only=True):
    """Stores a new key unless there is one that is new enough, and deletes old ones.

    Before the cluster's upgrade is finalized it does nothing.
    """

    key: SigningKey

    def decide(self, transaction: Transaction) -> None:
        known = list(transaction.all_of(SigningKey))
        if not has_level(transaction, HARDWARE_LEVEL) or not is_due(known, transaction.now):
            return
        transaction.put(self.key)
        for old in unneeded(known, transaction.now):
            transaction.delete(SigningKey, old.id)


def is_due(known: Iterable[SigningKey], now: datetime) -> bool:
    """Return whether a new key is needed."""
    return not any(now - each.created_at < SIGNS_FOR for each in known)


def signing_key(known: Iterable[SigningKey], now: datetime) -> SigningKey | None:
    """Return the key that signs: the newest that is published for long enough, or else the first.

    None before the leader has made one.
    """
    in_order = sorted(known, key=lambda each: (each.created_at, each.id))
    published = [each for each in in_order if now - each.created_at >= PUBLISHED_BEFORE]
    return published[-1] if published else next(iter(in_order), None)


def unneeded(known: Iterable[SigningKey], now: datetime) -> list[SigningKey]:
    """Return the keys that no longer sign, nor have signed a token that is still valid."""
    in_order = sorted(known, key=lambda each: (each.created_at, each.id))
    return [each for each in in_order[:-1] if now - in_order[-1].created_at > RETAINED_AFTER]

"""Checks idempotency keys, If-Match, admission rules and quotas in a client's transaction.

The record of a key is written in the transaction of its change, so neither exists without the
other: a client that repeats a request after an unknown outcome gets the first one's result, also
after a restart or a change of leader.
"""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Generic, TypeVar, cast

from msgspec import Struct

from controlplane.commands.admission_rules import check_admission
from controlplane.commands.object_names import Records
from controlplane.commands.resources.quotas import check_quotas
from controlplane.commands.transaction import Command, Transaction
from shared.errors import IdempotencyKeyReused, Overloaded, PreconditionFailed
from shared.records.idempotency import IdempotencyRecord
from shared.records.network.routers import FloatingIp

Result = TypeVar("Result")

# Far longer than any client retries.
RETENTION = timedelta(hours=24)
# 25 MB in etcd and 55 MB in a replica. Beyond that a new key is refused rather than an old one
# forgotten: its request could then be executed twice.
KEYS_MAX = 100_000
# One transaction holds 128 writes; the commit marker and other commands need some too.
FORGET_MAX = 100


class RequestKey(Struct, frozen=True, kw_only=True):
    """One request of a client: ``id`` hashes principal and key, ``fingerprint`` its contents.

    ``plain`` is the fingerprint as releases before 0.5 made it: without the key, so that a short
    secret in the body could be found by trying. Their records are still recognized.
    """

    id: str
    principal: str
    fingerprint: str
    plain: str = ""


class Expected(Struct, frozen=True, kw_only=True):
    """The precondition of a change: an object's id, and its revisions; ``whatever`` allows any."""

    object: str
    revisions: tuple[int, ...] = ()
    whatever: bool = False


class Decided(Struct, Generic[Result], frozen=True):
    """Result of a command; ``replayed``: an earlier request made the change, not this one."""

    result: Result
    replayed: bool


class Conditional(Struct, Generic[Result], frozen=True, kw_only=True):
    """Executes a command once for its key, and returns the first result for every repetition.

    With a key the result is the id of the object that the client's response shows. The precondition
    is checked only for a new change: a change that was made has moved the object on itself.

    Raises IdempotencyKeyReused, PreconditionFailed, RuleViolated, QuotaExceeded, Overloaded, and
    the command's errors; a refused command leaves no record, and its key may be used again.
    """

    command: Command[Result]
    key: RequestKey | None = None
    expected: Expected | None = None

    def decide(self, transaction: Transaction) -> Decided[Result]:
        if self.key is None:
            return Decided(self._decide_new(transaction), replayed=False)
        stored = transaction.find(IdempotencyRecord, self.key.id)
        if stored is not None and is_retained(transaction, stored, transaction.now):
            check_same(stored, self.key)
            return Decided(cast(Result, stored.result), replayed=True)
        if stored is None:
            check_room(transaction)
        result = self._decide_new(transaction)
        assert isinstance(result, str), "what is replayed is found again by its id"
        transaction.put(
            IdempotencyRecord(
                id=self.key.id,
                principal=self.key.principal,
                fingerprint=self.key.fingerprint,
                result=result,
                created_at=transaction.now,
            )
        )
        return Decided(result, replayed=False)

    def _decide_new(self, transaction: Transaction) -> Result:
        if self.expected is not None:
            revision = transaction.revision_of(self.expected.object)
            if revision is None or not (
                self.expected.whatever or revision in self.expected.revisions
            ):
                raise PreconditionFailed(
                    "the object has changed since the revision in If-Match: read it again, then "
                    "repeat the request"
                )
        savepoint = transaction.savepoint()
        result = self.command.decide(transaction)
        check_admission(transaction, self.command, savepoint)
        if not getattr(self.command, "is_exempt_from_quotas", False):
            check_quotas(transaction, savepoint)
        transaction.describe_changes(savepoint)
        return result


class ForgetKeys(Struct, frozen=True, kw_only=True):
    """Deletes records of expired keys; keys that were used again stay."""

    ids: tuple[str, ...]

    def decide(self, transaction: Transaction) -> None:
        assert len(self.ids) <= FORGET_MAX, "keys are forgotten in steps"
        for record_id in self.ids:
            stored = transaction.find(IdempotencyRecord, record_id)
            if stored is not None and not is_retained(transaction, stored, transaction.now):
                transaction.delete(IdempotencyRecord, record_id)


def is_retained(records: Records, record: IdempotencyRecord, now: datetime) -> bool:
    """The key that has allocated a floating IP lasts as long as the address.

    Other objects have a name, by which a client that has lost the answer finds them.
    """
    if now - record.created_at < RETENTION:
        return True
    address = records.find(FloatingIp, record.result)
    return address is not None and address.created_at == record.created_at


def check_room(transaction: Transaction) -> None:
    """Raise Overloaded if no further key can be stored."""
    if transaction.count(IdempotencyRecord) >= KEYS_MAX:
        raise Overloaded(
            f"the cluster stores {KEYS_MAX} idempotency keys, the maximum: send the request "
            "without one, or later"
        )


def check_same(record: IdempotencyRecord, key: RequestKey) -> None:
    """Raise IdempotencyKeyReused unless the key came with the same request before."""
    if record.fingerprint not in (key.fingerprint, key.plain):
        raise IdempotencyKeyReused(
            "the idempotency key was already used for another request: use a new key"
        )

"""Records the results of requests that clients may repeat."""

from __future__ import annotations

from datetime import datetime

from shared.model import Record


class IdempotencyRecord(Record, frozen=True, kw_only=True):
    """The result of a client's request under an idempotency key: ``result`` is the id in the
    response.

    Its id is a hash of principal and key. It is written in the same transaction as the change.
    """

    principal: str
    fingerprint: str
    result: str
    created_at: datetime

"""Records refused attempts, summed up over a minute."""

from __future__ import annotations

from msgspec import Struct

from controlplane.commands.transaction import Author, Transaction

ACTION = "access.refused"


class RefusedAttempts(Struct, frozen=True, kw_only=True):
    """Equal attempts: ``reason`` is the code of the answer, ``by`` empty for an unknown sender.

    ``address`` is that of the last one. Without a ``tenant`` they concern the whole cluster.
    """

    by: str
    account: str
    tenant: str
    route: str
    reason: str
    address: str
    count: int


class RecordRefusals(Struct, frozen=True, kw_only=True, tag="record_refusals"):
    """Writes an audit record for each kind of refused attempt, and returns their action."""

    refusals: tuple[RefusedAttempts, ...]

    def decide(self, transaction: Transaction) -> str:
        for refusal in self.refusals:
            by = Author(refusal.by, "", refusal.account, refusal.address)
            transaction.audit(
                ACTION,
                refusal.route,
                by,
                refusal.tenant or None,
                refused=refusal.reason,
                count=refusal.count,
            )
        return ACTION

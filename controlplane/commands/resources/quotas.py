"""Refuses a client's change with which a tenant would use more than its quota.

The check compares what each tenant uses before and after a command, so it covers every command.
Reports of agents and the leader's own work are never refused: what has happened has to be recorded.
"""

from __future__ import annotations

from controlplane.commands.transaction import Savepoint, Transaction
from shared.derived.quotas import COUNTED, MEASURES, NOTHING, UNITS, Amounts, added, growth
from shared.errors import QuotaExceeded
from shared.records.identity import Tenant


def check_quotas(transaction: Transaction, since: Savepoint) -> None:
    """Raise QuotaExceeded if the changes after ``since`` raise a tenant's usage above a limit.

    A tenant that already uses more than a lowered quota may still change and delete what it has.
    """
    if not transaction.has_quotas():
        return
    asked: dict[str, Amounts] = {}
    for before, after in transaction.changes_since(since):
        record = after or before
        if isinstance(record, COUNTED) and (more := growth(before, after)) != NOTHING:
            asked[record.tenant] = added(asked.get(record.tenant, NOTHING), more)
    for tenant_id, more in asked.items():
        tenant = transaction.find(Tenant, tenant_id) if max(more) > 0 else None
        if tenant is not None:
            _check(tenant, transaction.usage(tenant_id), more)


def check_quota_for(transaction: Transaction, tenant: Tenant, asked: Amounts) -> None:
    """Raise QuotaExceeded if a tenant cannot use more, which the leader is to give it later."""
    _check(tenant, added(transaction.usage(tenant.id), asked), asked)


def _check(tenant: Tenant, usage: Amounts, asked: Amounts) -> None:
    """Raise QuotaExceeded with every exceeded limit; ``usage`` includes what is ``asked``."""
    exceeded = []
    for measure, after, more in zip(MEASURES, usage, asked, strict=True):
        limit: int | None = getattr(tenant.quota, measure)
        if limit is not None and more > 0 and after > limit:
            exceeded.append(
                f"{after - more} of {limit} {UNITS[measure]} are used, and this needs {more} more"
            )
    if exceeded:
        raise QuotaExceeded(
            f"tenant {tenant.name!r} would exceed its quota: {'; '.join(exceeded)}. Delete "
            "something, or ask an administrator for a higher quota (novacron tenant quota)"
        )

"""Tells a tenant's users that its budget is nearly used, or will not last for the month."""

from __future__ import annotations

from collections.abc import Iterator

from controlplane.features.costs.budgets import Budgets
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.issue import NAME, Issue
from controlplane.services.schemas.finding_views import FindingCode
from shared.records.price_lists import BUDGET_WARNING_PERCENT

_REMEDY = (
    f"see what costs most (novacron --tenant {NAME} cost show --by vm), and stop or shrink VMs, or "
    "have an administrator raise the budget; exceeding a budget stops no VMs"
)


def check_budgets(context: Context, principal: Principal) -> Iterator[Issue]:
    if Permission.COSTS_READ not in principal.permissions:
        return
    for use in context.ports[Budgets].uses() or ():
        if not principal.sees_cell and use.tenant != principal.scope.tenant:
            continue
        if use.used_percent >= BUDGET_WARNING_PERCENT:
            code, detail = FindingCode.BUDGET_USED, "has used most or all of this month's budget"
        elif use.expected_percent > 100:
            code, detail = FindingCode.BUDGET_AT_RISK, "will exceed this month's budget"
        else:
            continue
        own = f": {use.spent} of {use.budget} {use.currency} so far"
        if use.expected != use.spent:
            own += f", and {use.expected} by the end of the month at the current rate"
        yield Issue(
            code=code,
            kind="tenant",
            id=use.tenant,
            name=use.tenant_name,
            detail=detail,
            own=own,
            remedy=_REMEDY,
        )

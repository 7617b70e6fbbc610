"""Answers what a month has cost the tenants of the caller's scope."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from datetime import date
from fractions import Fraction
from typing import TypeVar

from controlplane.features.costs.coverage import last_day_of
from controlplane.features.costs.month import month_costs
from controlplane.features.costs.prices import Tariff, tariff_of
from controlplane.features.costs.schemas import CostExportQuery, CostQuery, CostsView
from controlplane.features.costs.services.report_views import Report, costs_csv, costs_view
from controlplane.ports.ledger import LedgerReader
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.report_limiter import ReportLimiter
from controlplane.services.scope import needs
from shared.errors import FieldError, StateConflict, ValidationFailed
from shared.model import DEFAULT_TENANT
from shared.records.identity import Tenant
from shared.records.ledger import LEDGER, Day, LedgerHead, seconds_of
from shared.records.price_lists import PriceList, ambiguity, first_day_of, month_of

T = TypeVar("T")


@needs(Permission.COSTS_READ)
async def get_costs(context: Context, principal: Principal, query: CostQuery) -> CostsView:
    """Raises ValidationFailed, StateConflict, Overloaded, Unavailable."""
    return await _rendered(context, principal, query, lambda made: costs_view(made, query.limit))


@needs(Permission.COSTS_READ)
async def export_costs(context: Context, principal: Principal, query: CostExportQuery) -> bytes:
    """Raises ValidationFailed, StateConflict, Overloaded, Unavailable."""
    return await _rendered(context, principal, query, costs_csv)


async def _rendered(
    context: Context,
    principal: Principal,
    query: CostQuery | CostExportQuery,
    render: Callable[[Report], T],
) -> T:
    """Make a report and render it, both off the event loop."""
    now, state, scope = context.clock.now(), context.state, principal.scope
    month = query.month or month_of(now.date())
    first = first_day_of(month)
    tariff = tariff_of((stored.record for stored in state.all_of(PriceList)), first)
    if faults := tuple(_faults(first, now.date(), query.split, tariff)):
        raise ValidationFailed(faults)
    bill = None if query.split is None else int(Fraction(query.split) * 10**tariff.decimals)
    tenants = {each.record.id: each.record.name for each in state.all_of(Tenant)}
    tenants.setdefault(DEFAULT_TENANT, DEFAULT_TENANT)
    head = state.find(LedgerHead, LEDGER)
    deleted = {} if head is None else head.deleted_tenants
    tenant = None if scope.every else scope.tenant

    def compute(days: Iterator[Day]) -> T:
        costs = month_costs(
            days, tariff, first, seconds_of(now), by=query.by, tenant=tenant, bill=bill or 0
        )
        if bill and not any(line.ticks for line in costs.lines):
            raise StateConflict(f"there are no costs in {month} by which to split a bill")
        return render(
            Report(
                costs=costs,
                tariff=tariff,
                month=month,
                by=query.by,
                bill=bill,
                tenants=tenants,
                deleted_tenants=deleted,
            )
        )

    async with context.ports[ReportLimiter].report_slot(principal.account or principal.credential):
        return await context.ports[LedgerReader].read(first, last_day_of(first), compute)


def _faults(first: date, today: date, split: str | None, tariff: Tariff) -> Iterator[FieldError]:
    if first > today:
        yield FieldError("/month", "too_large", f"must be {month_of(today)} or an earlier month")
    if split is None:
        return
    if tariff.price_list is None:
        message = (
            f"requires prices to split the bill by, but no price list applies to {month_of(first)}"
        )
        yield FieldError("/split", "not_allowed", message)
    elif warning := ambiguity(split, tariff.decimals):
        yield FieldError("/split", "bad_format", warning)
    elif (Fraction(split) * 10**tariff.decimals).denominator != 1:
        currency = tariff.price_list.currency
        message = f"must have at most {tariff.decimals} decimal places for {currency}"
        yield FieldError("/split", "bad_format", message)

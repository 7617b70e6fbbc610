"""Works out what each tenant has spent in this month, and what the whole month will cost. Pure."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from datetime import date
from fractions import Fraction
from itertools import groupby

from msgspec import Struct

from controlplane.features.costs.month import BY_DAY, month_costs
from controlplane.features.costs.prices import HOUR_S, Tariff
from shared.records.ledger import DAY_S, ONE_DAY, Day, start_of

# A whole week, so that nights and weekends do not let a warning come and go.
MEAN_DAYS = 7
# A ledger that has known less says nothing about the rest of the month.
KNOWN_MIN_S = HOUR_S


class Spending(Struct, frozen=True):
    """A tenant's month so far, and as a whole if it goes on like this; in the smallest unit."""

    spent: int = 0
    expected: int = 0


class BudgetUse(Struct, frozen=True, kw_only=True):
    """A tenant's month beside its budget. Amounts are decimal numbers in ``currency``.

    The percentages are rounded so that comparing them with 80 and with 100 is exact.
    """

    tenant: str
    tenant_name: str
    currency: str
    budget: str
    spent: str
    expected: str
    used_percent: int
    expected_percent: int


class _Span(Struct, frozen=True):
    day: date
    known_s: int
    end_s: int


def first_day_needed(today: date) -> date:
    return min(today.replace(day=1), today - MEAN_DAYS * ONE_DAY)


def spending_by_tenant(days: Iterable[Day], tariff: Tariff, today: date) -> dict[str, Spending]:
    """Return each tenant's month, from the days since ``first_day_needed``.

    Each further day is taken to cost the mean of the seven before today, by this month's prices.
    So does today, until it has cost more. In the ledger's first day, today counts for the mean.
    """
    month_begin, week_begin = today.replace(day=1), today - MEAN_DAYS * ONE_DAY
    earlier, week, of_today = Counter[str](), Counter[str](), Counter[str]()
    today_end_s = start_of(today + ONE_DAY)
    spans: list[_Span] = []
    for first, of_month in groupby(_noting(days, spans), lambda day: day.day.replace(day=1)):
        for line in month_costs(of_month, tariff, first, today_end_s, by=BY_DAY).lines:
            day = date.fromisoformat(line.key)
            if day == today:
                of_today[line.tenant] += line.ticks
            if month_begin <= day < today:
                earlier[line.tenant] += line.ticks
            if week_begin <= day < today:
                week[line.tenant] += line.ticks
    week_s = sum(span.known_s for span in spans if week_begin <= span.day < today)
    today_s = sum(span.known_s for span in spans if span.day == today)
    now_s = spans[-1].end_s if spans else today_end_s
    if week_s < DAY_S:
        week.update(of_today)
        week_s += today_s
    whole_today_s = today_s + today_end_s - now_s
    later_s = start_of(month_begin) + tariff.month_s - today_end_s
    found = {}
    for tenant in {*earlier, *week, *of_today}:
        rate = Fraction(week[tenant], week_s) if week_s >= KNOWN_MIN_S else Fraction()
        rest = max(Fraction(of_today[tenant]), rate * whole_today_s) + rate * later_s
        found[tenant] = Spending(
            tariff.cents(earlier[tenant] + of_today[tenant]),
            tariff.cents(earlier[tenant] + int(rest)),
        )
    return found


def budget_use(
    tenant: str, tenant_name: str, budget: str, spending: Spending, tariff: Tariff
) -> BudgetUse:
    assert tariff.price_list is not None, "a budget counts in the currency of a list"
    percent = Fraction(budget) * 10**tariff.decimals / 100
    return BudgetUse(
        tenant=tenant,
        tenant_name=tenant_name,
        currency=tariff.price_list.currency,
        budget=budget,
        spent=tariff.text(spending.spent),
        expected=tariff.text(spending.expected),
        used_percent=math.floor(spending.spent / percent),
        expected_percent=math.ceil(spending.expected / percent),
    )


def _noting(days: Iterable[Day], spans: list[_Span]) -> Iterator[Day]:
    """Yield the days, and note the time of each; their lines are too many to keep."""
    for day in days:
        unknown_s = sum(gap.end_s - gap.start_s for gap in day.gaps)
        spans.append(_Span(day.day, day.end_s - day.start_s - unknown_s, day.end_s))
        yield day


class Budgets(Struct, frozen=True):
    """``uses`` returns each budget with its use; None until the ledger has been read."""

    uses: Callable[[], list[BudgetUse] | None] = list

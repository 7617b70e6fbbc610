"""Works out what each tenant has spent in this month, and what the whole month will cost. Pure."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable
from datetime import date
from fractions import Fraction

from msgspec import Struct

from controlplane.costs.prices import HOUR_S, Tariff
from shared.ledger import DAY_S, ONE_DAY, Day, start_of

# The part of a budget from which people are told.
WARNING_PERCENT = 80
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


def first_day_needed(today: date) -> date:
    return min(today.replace(day=1), today - MEAN_DAYS * ONE_DAY)


def spending_by_tenant(days: Iterable[Day], tariff: Tariff, today: date) -> dict[str, Spending]:
    """Return each tenant's month, from the days since ``first_day_needed``.

    Each further day is taken to cost the mean of the seven before today, by this month's prices.
    So does today, until it has cost more. In the ledger's first day, today counts for the mean.
    """
    month_begin, week_begin = today.replace(day=1), today - MEAN_DAYS * ONE_DAY
    earlier, week, of_today = Counter[str](), Counter[str](), Counter[str]()
    week_s = today_s = 0
    today_end_s = now_s = start_of(today + ONE_DAY)
    for day in days:
        ticks = _ticks_by_tenant(day, tariff)
        if day.day == today:
            of_today, today_s, now_s = ticks, _known_s(day), day.end_s
            continue
        if day.day >= month_begin:
            earlier.update(ticks)
        if day.day >= week_begin:
            week.update(ticks)
            week_s += _known_s(day)
    if week_s < DAY_S:
        week.update(of_today)
        week_s += today_s
    whole_today_s = today_s + today_end_s - now_s
    later_s = start_of(month_begin) + tariff.month_s - today_end_s
    found = {}
    for tenant in {*earlier, *week, *of_today}:
        rate = Fraction(week[tenant], week_s) if week_s >= KNOWN_MIN_S else Fraction()
        rest = max(of_today[tenant], rate * whole_today_s) + rate * later_s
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


def _ticks_by_tenant(day: Day, tariff: Tariff) -> Counter[str]:
    ticks = Counter[str]()
    for line in day.lines:
        held, run = tariff.rates(line.holding)
        ticks[line.holding.tenant] += held * line.held_s + run * line.run_s
    return ticks


def _known_s(day: Day) -> int:
    return day.end_s - day.start_s - sum(gap.end_s - gap.start_s for gap in day.gaps)

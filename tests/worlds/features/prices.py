"""Shares the fixtures of ``tests/unit/features/costs/test_prices.py``."""

from __future__ import annotations

from shared.records.price_lists import PriceList, decimals_of
from tests.worlds.api.world import BORN


def a_list(first_month="2026-11", currency="EUR", **prices) -> PriceList:
    return PriceList(
        id=first_month,
        name=first_month,
        created_at=BORN,
        first_month=first_month,
        currency=currency,
        decimals=decimals_of(currency),
        **prices,
    )

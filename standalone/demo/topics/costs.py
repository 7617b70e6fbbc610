"""Adds a price list, and a monthly budget for each tenant."""

from __future__ import annotations

from shared.records.price_lists import month_of
from standalone.demo.builder import HISTORY_DAYS, Builder, Step
from standalone.demo.topics.tenants import ANALYTICS


async def _set_prices(builder: Builder) -> None:
    await builder.post(
        "/price-lists",
        name="standard",
        description="Internal rates",
        first_month=month_of(builder.clock.now().date()),
        backdate=True,
        address_month="0.50",
        currency="EUR",
        vcpu_hour="0.01",
        memory_gib_hour="0.004",
        disk_gib_month={"default": "0.05", "shared": "0.10"},
        snapshot_gib_month={"default": "0.05", "shared": "0.10"},
    )


async def _set_budgets(builder: Builder) -> None:
    for tenant, budget in (("default", "1600"), (ANALYTICS, "900")):
        await builder.request("PATCH", f"/tenants/{tenant}", {"budget": budget})


STEPS = (Step(HISTORY_DAYS, _set_prices), Step(20, _set_budgets))

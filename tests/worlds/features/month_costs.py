"""Shares the fixtures of ``tests/unit/features/costs/test_month.py``."""

from __future__ import annotations

from datetime import UTC, datetime

from shared.records.price_lists import PriceList

VIEWS = ("tenant", "vm", "flavor", "day", "label:app")
PRICES = PriceList(
    id="price-list-1",
    name="2026",
    created_at=datetime(2026, 1, 1, tzinfo=UTC),
    first_month="2026-01",
    currency="EUR",
    vcpu_hour="0.01",
    memory_gib_hour="0.004",
    flavor_hour={"big": "0.0333"},
    device_hour={"gpu": "0.7"},
    disk_gib_month={"fast": "0.12"},
    snapshot_gib_month={"fast": "0.05"},
    address_month="1.1",
    label_hour={"os=windows": "0.017"},
)

"""Defines responses of the API; each field has a default, for servers that do not send it.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct


class HeldView(Struct, frozen=True):
    run_hours: float | None = None
    lost_hours: float | None = None
    vcpu_hours: float | None = None
    memory_gib_hours: float | None = None
    device_hours: float | None = None
    disk_gib_months: float | None = None
    snapshot_gib_months: float | None = None
    address_months: float | None = None


class CostLineView(Struct, frozen=True):
    key: str = ""
    name: str = ""
    tenant: str = ""
    tenant_name: str = ""
    is_deleted: bool = False
    held: HeldView = HeldView()
    cost: str | None = None
    share: str | None = None
    without_price: tuple[str, ...] = ()


class CostItemView(Struct, frozen=True):
    name: str = ""
    quantity: float | None = None
    unit: str = ""
    cost: str | None = None


class CostGapView(Struct, frozen=True):
    start: datetime | None = None
    end: datetime | None = None
    reason: str = ""


class UnusedRoomView(Struct, frozen=True):
    items: tuple[CostItemView, ...] = ()
    cost: str | None = None
    days_unknown: int = 0


class CostsView(Struct, frozen=True):
    month: str = ""
    by: str = ""
    start: datetime | None = None
    end: datetime | None = None
    is_final: bool = False
    price_list: str | None = None
    currency: str | None = None
    total: str | None = None
    split: str | None = None
    held: HeldView = HeldView()
    lines: tuple[CostLineView, ...] = ()
    line_count: int = 0
    rest: CostLineView | None = None
    charges: tuple[CostItemView, ...] = ()
    gaps: tuple[CostGapView, ...] = ()
    unused: UnusedRoomView | None = None

"""Defines the questions and answers about what a month has cost.

Money is text such as ``12.30``, so that no client has to round it.
"""

from __future__ import annotations

from datetime import datetime
from typing import Annotated

from msgspec import Meta, Struct

from shared.records.price_lists import Month

LINES_DEFAULT = 100
# A month has more lines only by VM or by label; the export has all of them.
LINES_MAX = 1000

_By = Annotated[
    str,
    Meta(
        pattern=r"^(tenant|vm|flavor|day|label:[A-Za-z0-9._-]{1,63})$",
        description="tenant, vm, flavor, day, or label: with the name of a label, as label:app",
    ),
]
_Bill = Annotated[
    str,
    Meta(pattern=r"^[0-9]{1,12}(\.[0-9]{1,4})?$", description="an amount such as 4200 or 4199.90"),
]


class CostQuery(Struct, frozen=True, kw_only=True):
    """``month`` is this one (UTC) unless given. ``split``: a real bill, to be divided as the costs
    are. ``limit``: the most lines of the answer.
    """

    month: Month | None = None
    by: _By = "tenant"
    split: _Bill | None = None
    limit: Annotated[int, Meta(ge=1, le=LINES_MAX)] = LINES_DEFAULT


class CostExportQuery(Struct, frozen=True, kw_only=True):
    """As for the report of a month, but with all lines."""

    month: Month | None = None
    by: _By = "vm"
    split: _Bill | None = None


class HeldView(Struct, frozen=True, kw_only=True):
    """Allocated resources over time. A month means the month of the report.

    ``lost_hours``: time that VMs spent on failed nodes, which is not charged.
    """

    run_hours: float
    lost_hours: float
    vcpu_hours: float
    memory_gib_hours: float
    device_hours: float
    disk_gib_months: float
    snapshot_gib_months: float
    address_months: float


class CostLineView(Struct, frozen=True, kw_only=True):
    """A tenant, a VM or volume, a flavor, a day or the value of a label.

    ``key`` is its id, or else the same as ``name``; both are empty for objects without a flavor or
    the label. Lines of tenants, VMs and volumes have a ``tenant``, whose ``tenant_name`` is the id
    once it is deleted. ``is_deleted``: the tenant has been deleted by now, the VM or volume by the
    report's end. ``cost`` is null without a price list, and if nothing but unpriced VMs at clouds
    would make it 0. ``share`` is its part of the bill of ``split``.
    ``without_price`` names the unpriced items that its ``cost`` omits.
    """

    key: str
    name: str
    tenant: str = ""
    tenant_name: str = ""
    is_deleted: bool = False
    held: HeldView
    cost: str | None
    share: str | None = None
    without_price: tuple[str, ...] = ()


class CostItemView(Struct, frozen=True, kw_only=True):
    """A charged item, such as 720 of the ``unit`` "GiB months" of "disks in fast".

    ``cost`` is null if it has no price.
    """

    name: str
    quantity: float
    unit: str
    cost: str | None


class UnusedRoomView(Struct, frozen=True, kw_only=True):
    """Unallocated capacity of nodes and pools, at the same prices; not part of the total.

    It excludes ``days_unknown`` days for which no capacity was recorded.
    """

    items: tuple[CostItemView, ...]
    cost: str | None
    days_unknown: int


class CostGapView(Struct, frozen=True, kw_only=True):
    """A period missing from the report.

    ``reason`` is ``not_begun`` (before the ledger started), ``unknown`` (as after a restore of the
    control plane) or ``missing`` (no replica has the files of these days).
    """

    start: datetime
    end: datetime
    reason: str


class CostsView(Struct, frozen=True, kw_only=True):
    """A month from ``start`` to ``end``, which is now for the current month.

    ``is_final``: all its days are closed, so it never changes. Without a ``price_list`` there is no
    ``currency`` and no ``total``. ``lines`` are the most expensive of ``line_count``, or days in
    their order, and ``rest`` is the sum of the others. Lines and rest add up to ``total`` exactly,
    as do the ``charges``; their shares add up to ``split``. ``unused`` is set only in reports on
    all tenants.
    """

    month: str
    by: str
    start: datetime
    end: datetime
    is_final: bool
    price_list: str | None
    currency: str | None
    total: str | None
    split: str | None
    held: HeldView
    lines: tuple[CostLineView, ...]
    line_count: int
    rest: CostLineView | None
    charges: tuple[CostItemView, ...]
    gaps: tuple[CostGapView, ...]
    unused: UnusedRoomView | None

"""Renders a month's costs as the API's answer and as CSV."""

from __future__ import annotations

import csv
import io
from collections import defaultdict
from collections.abc import Iterable

from msgspec import Struct
from msgspec.structs import astuple

from controlplane.features.costs.month import (
    BY_DAY,
    BY_TENANT,
    BY_VM,
    CostLine,
    Held,
    ItemCost,
    MonthCosts,
    sum_of,
)
from controlplane.features.costs.prices import HOUR_S, ItemKind, Tariff, item_name
from controlplane.features.costs.schemas import (
    CostGapView,
    CostItemView,
    CostLineView,
    CostsView,
    HeldView,
    UnusedRoomView,
)
from shared.records.ledger import moment_of
from shared.text.spreadsheets import as_text

# Enough to show one second of an hour.
_DIGITS = 4
_UNITS = {
    ItemKind.VCPU: "vCPU hours",
    ItemKind.MEMORY: "GiB hours",
    ItemKind.FLAVOR: "hours",
    ItemKind.DEVICE: "hours",
    ItemKind.DISK: "GiB months",
    ItemKind.SNAPSHOT: "GiB months",
    ItemKind.ADDRESS: "months",
    ItemKind.LABEL_HOUR: "hours",
    ItemKind.LABEL_MONTH: "months",
}


class Report(Struct, frozen=True, kw_only=True):
    """A month's costs with what was asked. ``tenants`` are the names of those that exist, by id,
    and ``deleted_tenants`` the last names of others.
    """

    costs: MonthCosts
    tariff: Tariff
    month: str
    by: str
    bill: int | None
    tenants: dict[str, str]
    deleted_tenants: dict[str, str] = {}

    def money(self, cents: int | None) -> str | None:
        is_priced = self.tariff.price_list is not None
        return self.tariff.text(cents) if is_priced and cents is not None else None


def costs_view(report: Report, limit: int) -> CostsView:
    costs, price_list = report.costs, report.tariff.price_list
    lines = _in_order(report, _of_all_tenants(report))
    rest = lines[limit:]
    return CostsView(
        month=report.month,
        by=report.by,
        start=moment_of(costs.start_s),
        end=moment_of(costs.end_s),
        is_final=costs.is_final,
        price_list=None if price_list is None else price_list.name,
        currency=None if price_list is None else price_list.currency,
        total=report.money(sum(costs.totals.values())),
        split=report.money(report.bill),
        held=_held_view(report, sum_of("", lines).held),
        lines=tuple(_line_view(report, line) for line in lines[:limit]),
        line_count=len(lines),
        rest=_line_view(report, sum_of("", rest)) if rest else None,
        charges=_item_views(report, costs.charges),
        gaps=tuple(
            CostGapView(start=moment_of(start_s), end=moment_of(end_s), reason=reason.value)
            for start_s, end_s, reason in costs.gaps
        ),
        unused=_unused_view(report),
    )


def costs_csv(report: Report) -> bytes:
    """Return a row for each line of each tenant, and none for a total."""
    costs, price_list = report.costs, report.tariff.price_list
    currency = "" if price_list is None else price_list.currency
    not_counted_s = sum(gap.end_s - gap.start_s for gap in costs.gaps)
    state = (_yes_or_no(costs.is_final), f"{not_counted_s / HOUR_S:.{_DIGITS}f}")
    text = io.StringIO()
    rows = csv.writer(text)
    rows.writerow(
        (
            *("month", "tenant", "name", "id", "deleted", *HeldView.__struct_fields__),
            *("cost", "share", "currency", "without_price", "final", "hours_not_counted"),
        )
    )
    for line in costs.lines:
        view = _line_view(report, line)
        has_id = report.by in (BY_TENANT, BY_VM)
        names = (view.tenant_name, view.name, view.key if has_id else "")
        rows.writerow(
            (
                *(report.month, *map(as_text, names), _yes_or_no(view.is_deleted)),
                *(f"{amount:.{_DIGITS}f}" for amount in astuple(view.held)),
                *(view.cost, view.share, currency, "; ".join(view.without_price), *state),
            )
        )
    return text.getvalue().encode()


def _of_all_tenants(report: Report) -> list[CostLine]:
    """Return the lines, with one for a flavor, day or value that several tenants have."""
    if report.by in (BY_TENANT, BY_VM):
        return list(report.costs.lines)
    by_key = defaultdict[str, list[CostLine]](list)
    for line in report.costs.lines:
        by_key[line.key].append(line)
    return [sum_of(key, lines) for key, lines in by_key.items()]


def _in_order(report: Report, lines: list[CostLine]) -> list[CostLine]:
    if report.by == BY_DAY:
        return sorted(lines, key=lambda line: line.key)
    return sorted(lines, key=lambda line: (-line.cents, -line.held.memory_mib_s, line.name))


def _line_view(report: Report, line: CostLine) -> CostLineView:
    tenant_name = report.tenants.get(line.tenant) or report.deleted_tenants.get(
        line.tenant, line.tenant
    )
    is_tenant = report.by == BY_TENANT and bool(line.tenant)
    unpriced = () if report.tariff.price_list is None else line.unpriced
    return CostLineView(
        key=line.key,
        name=tenant_name if is_tenant else line.name,
        tenant=line.tenant,
        tenant_name=tenant_name,
        is_deleted=line.tenant not in report.tenants if is_tenant else line.is_deleted,
        held=_held_view(report, line.held),
        cost=None if _is_unknown(line) else report.money(line.cents),
        share=None if report.bill is None else report.money(line.share),
        without_price=tuple(sorted(map(item_name, unpriced))),
    )


def _is_unknown(line: CostLine) -> bool:
    """Return whether a line would show as free what a cloud provider bills."""
    return not line.cents and any(item.is_at_cloud for item in line.unpriced)


def _held_view(report: Report, held: Held) -> HeldView:
    month_s = report.tariff.month_s
    return HeldView(
        run_hours=round(held.run_s / HOUR_S, _DIGITS),
        lost_hours=round(held.lost_s / HOUR_S, _DIGITS),
        vcpu_hours=round(held.vcpu_s / HOUR_S, _DIGITS),
        memory_gib_hours=round(held.memory_mib_s / (1024 * HOUR_S), _DIGITS),
        device_hours=round(held.device_s / (1000 * HOUR_S), _DIGITS),
        disk_gib_months=round(held.disk_gib_s / month_s, _DIGITS),
        snapshot_gib_months=round(held.snapshot_gib_s / month_s, _DIGITS),
        address_months=round(held.address_s / month_s, _DIGITS),
    )


def _unused_view(report: Report) -> UnusedRoomView | None:
    unused = report.costs.unused
    if unused is None:
        return None
    return UnusedRoomView(
        items=_item_views(report, unused),
        cost=report.money(sum(each.cents or 0 for each in unused)) if unused else None,
        days_unknown=report.costs.days_without_capacity,
    )


def _item_views(report: Report, items: Iterable[ItemCost]) -> tuple[CostItemView, ...]:
    return tuple(
        CostItemView(
            name=item_name(item),
            quantity=round(float(report.tariff.quantity(item, used)), _DIGITS),
            unit=_UNITS[item.kind],
            cost=report.money(cents),
        )
        for item, used, cents in items
    )


def _yes_or_no(holds: bool) -> str:
    return "yes" if holds else "no"

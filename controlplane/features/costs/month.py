"""Makes every view of a month's costs from the ledger's days. Pure and exact.

A tenant's month is rounded once, and that total is shared out among its lines. So all views have
the same total, and a tenant's costs do not depend on who else is in the report.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Sequence
from datetime import date
from typing import NamedTuple

from msgspec import Struct, msgpack
from msgspec.structs import astuple, replace

from controlplane.features.costs.coverage import Coverage, NotCounted
from controlplane.features.costs.prices import Item, ItemKind, Tariff, billed_s
from controlplane.features.costs.shares import share_out
from controlplane.features.costs.unused import UnusedCapacity
from shared.records.ledger import Day, Holding, Line

BY_TENANT, BY_VM, BY_FLAVOR, BY_DAY, BY_LABEL = "tenant", "vm", "flavor", "day", "label:"
_pack = msgpack.Encoder().encode


class Held(Struct, gc=False):
    """What was held, in the units of a holding times seconds."""

    run_s: int = 0
    lost_s: int = 0
    vcpu_s: int = 0
    memory_mib_s: int = 0
    device_s: int = 0
    disk_gib_s: int = 0
    snapshot_gib_s: int = 0
    address_s: int = 0


class CostLine(Struct, kw_only=True, gc=False):
    """A tenant's part of a view. ``key`` is an id, a flavor, a day or a label's value, or empty.

    ``ticks`` are its exact costs, ``cents`` its part of the tenant's total, and ``share`` that of a
    real bill. ``unpriced`` are the items that it used and that have no price.
    """

    tenant: str
    key: str
    name: str
    held: Held
    ticks: int = 0
    cents: int = 0
    share: int = 0
    unpriced: frozenset[Item] = frozenset()
    is_deleted: bool = False


class ItemCost(NamedTuple):
    """``used`` is a holding's unit times seconds; ``cents`` is None without a price."""

    item: Item
    used: int
    cents: int | None


class MonthCosts(Struct, frozen=True, kw_only=True):
    """A month until ``end_s``, with its lines in the order of tenants and keys.

    ``totals`` are cents by tenant; its lines add up to each, and ``charges`` to all of them.
    ``unused`` is None in the report of one tenant.
    """

    start_s: int
    end_s: int
    is_final: bool
    gaps: tuple[NotCounted, ...]
    totals: dict[str, int]
    lines: tuple[CostLine, ...]
    charges: tuple[ItemCost, ...]
    unused: tuple[ItemCost, ...] | None
    days_without_capacity: int


def month_costs(
    days: Iterable[Day],
    tariff: Tariff,
    first: date,
    now_s: int,
    *,
    by: str = BY_TENANT,
    tenant: str | None = None,
    bill: int = 0,
) -> MonthCosts:
    """Return the month that begins on the day ``first``, of one tenant or of all.

    ``days`` are those that the ledger has of it. ``bill`` is a real one, in cents; nobody has a
    share of it if nothing has cost anything.
    """
    coverage, sums = Coverage(first, now_s), _Sums(tariff, by, tenant)
    unused_capacity = UnusedCapacity() if tenant is None else None
    for day in days:
        coverage.add(day)
        sums.add(day)
        if unused_capacity is not None:
            unused_capacity.add(day)
    lines = sums.lines()
    by_tenant = defaultdict[str, list[CostLine]](list)
    for line in lines:
        by_tenant[line.tenant].append(line)
    exact = [sum(line.ticks for line in own) for own in by_tenant.values()]
    totals = {each: tariff.cents(ticks) for each, ticks in zip(by_tenant, exact, strict=True)}
    shares = share_out(bill if any(exact) else 0, exact)
    for (each, own), share in zip(by_tenant.items(), shares, strict=True):
        _share_among(own, totals[each], share)
    unused = None if unused_capacity is None else unused_capacity.less(sums.holdings())
    return MonthCosts(
        start_s=coverage.start_s,
        end_s=coverage.end_s,
        is_final=coverage.is_final,
        gaps=coverage.gaps(),
        totals=totals,
        lines=tuple(lines),
        charges=_charges(tariff, sums.holdings(), totals),
        unused=None if unused is None else tuple(_priced(tariff, unused)),
        days_without_capacity=0 if unused_capacity is None else unused_capacity.days_unknown,
    )


def sum_of(key: str, lines: Sequence[CostLine]) -> CostLine:
    """Return one line for several, which may be of different tenants."""
    columns = zip(*(astuple(line.held) for line in lines), strict=True)
    return CostLine(
        tenant="",
        key=key,
        name=key,
        held=Held(*map(sum, columns)),
        ticks=sum(line.ticks for line in lines),
        cents=sum(line.cents for line in lines),
        share=sum(line.share for line in lines),
        unpriced=frozenset().union(*(line.unpriced for line in lines)),
    )


def _share_among(lines: Sequence[CostLine], total: int, bill: int) -> None:
    weights = [line.ticks for line in lines]
    for line, cents in zip(lines, share_out(total, weights), strict=True):
        line.cents = cents
    if bill:
        for line, share in zip(lines, share_out(bill, weights), strict=True):
            line.share = share


def _charges(
    tariff: Tariff, holdings: Iterable[tuple[Holding, int, int]], totals: dict[str, int]
) -> tuple[ItemCost, ...]:
    """Return each item's use, with its part of each tenant's total."""
    by_tenant = defaultdict[str, Counter[Item]](Counter)
    for holding, held_s, run_s in holdings:
        own = by_tenant[holding.tenant]
        for charge in tariff.charges(holding, held_s, run_s):
            own[charge.item] += charge.used
    used, cents = Counter[Item](), Counter[Item]()
    for tenant, own in by_tenant.items():
        used.update(own)
        for each in _priced(tariff, own, totals[tenant]):
            cents[each.item] += each.cents or 0
    return tuple(
        ItemCost(item, used[item], cents[item] if item in tariff.prices else None)
        for item in _in_order(used)
    )


def _priced(tariff: Tariff, used: dict[Item, int], total: int | None = None) -> list[ItemCost]:
    """Return items with their parts of a total, by default of their own."""
    items = _in_order(used)
    ticks = [tariff.ticks(item, used[item]) or 0 for item in items]
    parts = share_out(tariff.cents(sum(ticks)) if total is None else total, ticks)
    return [
        ItemCost(item, used[item], part if item in tariff.prices else None)
        for item, part in zip(items, parts, strict=True)
    ]


def _in_order(items: Iterable[Item]) -> list[Item]:
    kinds = list(ItemKind)
    return sorted(items, key=lambda item: (kinds.index(item.kind), item.name))


class _Size(Struct, gc=False):
    """All holdings of a tenant that cost the same, with their seconds so far."""

    holding: Holding
    held_rate: int
    run_rate: int
    devices: int
    disk_gib: int
    snapshot_gib: int
    unpriced: frozenset[Item]
    billing_unit_s: int | None
    held_s: int = 0
    run_s: int = 0


class _Count(Struct, gc=False):
    """The seconds of one size that are not in their line yet. The key of a day's is empty."""

    size: _Size
    key: str
    held_s: int = 0
    run_s: int = 0
    lost_s: int = 0


class _Sums:
    """Adds up the lines of days. A month has 31 for each VM, so only their seconds are added."""

    def __init__(self, tariff: Tariff, by: str, tenant: str | None) -> None:
        self._tariff = tariff
        self._by = by
        self._tenant = tenant
        self._key_of = _key_of(by)
        self._priced_labels = {tuple(item.name.split("=", 1)) for item in tariff.prices}
        self._sizes: dict[tuple[object, ...], _Size] = {}
        self._counts: dict[tuple[tuple[object, ...], str], _Count] = {}
        self._lines: dict[tuple[str, str], CostLine] = {}
        # The last holding of each VM and volume, packed, and where it counts.
        self._last: dict[str, tuple[bytes, _Count]] = {}
        # By packed holdings without their nodes, since a move changes no costs.
        self._known: dict[bytes, _Count] = {}
        self._lasting: set[str] = set()
        # The seconds so far for which each VM with a billing unit has existed, and has run.
        self._used_s: dict[str, tuple[int, int]] = {}

    def add(self, day: Day) -> None:
        lines, last = day.lines, self._last
        if self._tenant is not None:
            lines = tuple(line for line in lines if line.holding.tenant == self._tenant)
        for line in lines:
            holding = line.holding
            known, packed = last.get(holding.id), _pack(holding)
            if known is None or known[0] != packed:
                known = last[holding.id] = packed, self._count_of(holding)
            count = known[1]
            if unit_s := count.size.billing_unit_s:
                self._add_begun_units(count, line, unit_s)
            else:
                count.held_s += line.held_s
                count.run_s += line.run_s
            count.lost_s += line.lost_s
        if self._by == BY_DAY:
            self._empty_counts(day.day.isoformat())
        elif self._by == BY_VM:
            self._note_lasting(day)

    def lines(self) -> list[CostLine]:
        self._empty_counts()
        lines = [self._lines[key] for key in sorted(self._lines)]
        for line in lines:
            if self._by == BY_VM:
                line.name = msgpack.decode(self._last[line.key][0], type=Holding).name
                line.is_deleted = line.key not in self._lasting
            if line.unpriced and not line.held.run_s:
                line.unpriced = frozenset(e for e in line.unpriced if not e.kind.is_hourly)
        return lines

    def holdings(self) -> list[tuple[Holding, int, int]]:
        """Return a holding of each size, with the ``held_s`` and ``run_s`` of them all."""
        sizes = self._sizes.values()
        return [
            (size.holding, size.held_s, size.run_s) for size in sizes if size.held_s or size.run_s
        ]

    def _add_begun_units(self, count: _Count, line: Line, unit_s: int) -> None:
        """Add the whole of each billing unit that begins in a line."""
        held_s, run_s = self._used_s.get(line.holding.id, (0, 0))
        self._used_s[line.holding.id] = held_s + line.held_s, run_s + line.run_s
        count.held_s += billed_s(held_s + line.held_s, unit_s) - billed_s(held_s, unit_s)
        count.run_s += billed_s(run_s + line.run_s, unit_s) - billed_s(run_s, unit_s)

    def _note_lasting(self, day: Day) -> None:
        if any(gap.end_s >= day.end_s for gap in day.gaps):
            # The day ends in a gap, so all that it has may last.
            self._lasting.update(line.holding.id for line in day.lines)
        else:
            self._lasting = {line.holding.id for line in day.lines if line.lasts}

    def _empty_counts(self, day: str = "") -> None:
        """Move the seconds so far to their lines; what was held for no second has no line."""
        for count in self._counts.values():
            size, held_s, run_s, lost_s = count.size, count.held_s, count.run_s, count.lost_s
            if not (held_s or run_s or lost_s):
                continue
            count.held_s = count.run_s = count.lost_s = 0
            holding, key = size.holding, day or count.key
            line = self._lines.get((holding.tenant, key))
            if line is None:
                line = CostLine(tenant=holding.tenant, key=key, name=key, held=Held())
                self._lines[holding.tenant, key] = line
            if size.unpriced:
                line.unpriced |= size.unpriced
            size.held_s += held_s
            size.run_s += run_s
            line.ticks += size.held_rate * held_s + size.run_rate * run_s
            held = line.held
            held.run_s += run_s
            held.lost_s += lost_s
            held.vcpu_s += holding.vcpus * run_s
            held.memory_mib_s += holding.memory_mib * run_s
            held.device_s += size.devices * run_s
            held.disk_gib_s += size.disk_gib * held_s
            held.snapshot_gib_s += size.snapshot_gib * held_s
            held.address_s += holding.addresses * held_s

    def _count_of(self, holding: Holding) -> _Count:
        packed = _pack(replace(holding, node=""))
        if packed not in self._known:
            self._known[packed] = self._count_of_size(holding)
        return self._known[packed]

    def _count_of_size(self, holding: Holding) -> _Count:
        size_key = (
            holding.tenant,
            holding.is_volume,
            holding.flavor,
            holding.vcpus,
            holding.memory_mib,
            holding.addresses,
            tuple(holding.devices.items()),
            tuple(holding.disk_gib.items()),
            tuple(holding.snapshot_gib.items()),
            frozenset(holding.labels.items() & self._priced_labels),
        )
        if size_key not in self._sizes:
            self._sizes[size_key] = _size_of(self._tariff, holding)
        key = self._key_of(holding)
        return self._counts.setdefault((size_key, key), _Count(self._sizes[size_key], key))


def _size_of(tariff: Tariff, holding: Holding) -> _Size:
    charges = tariff.charges(holding, 1, 1)
    return _Size(
        holding,
        *tariff.rates(holding),
        devices=sum(holding.devices.values()),
        disk_gib=sum(holding.disk_gib.values()),
        snapshot_gib=sum(holding.snapshot_gib.values()),
        unpriced=frozenset(charge.item for charge in charges if charge.ticks is None),
        billing_unit_s=tariff.billing_units_s.get(holding.cloud),
    )


def _key_of(by: str) -> Callable[[Holding], str]:
    """Return what gives the key of a holding's line."""
    if by.startswith(BY_LABEL):
        label = by.removeprefix(BY_LABEL)
        return lambda holding: holding.labels.get(label, "")
    keys: dict[str, Callable[[Holding], str]] = {
        BY_TENANT: lambda holding: holding.tenant,
        BY_VM: lambda holding: holding.id,
        BY_FLAVOR: lambda holding: holding.flavor,
        BY_DAY: lambda _: "",
    }
    return keys[by]

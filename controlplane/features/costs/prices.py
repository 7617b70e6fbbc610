"""Says which price list counts in a month, and what a holding costs by it. Pure and exact.

Amounts are integers in ticks: so small a part of the currency that every price of a second is a
whole number of them. They add up without error, and only a total is rounded.
"""

from __future__ import annotations

import calendar
from collections.abc import Iterable, Iterator
from datetime import date
from enum import StrEnum
from fractions import Fraction
from typing import NamedTuple

from shared.records.ledger import DAY_S, Holding
from shared.records.price_lists import PRICE_DECIMALS, PriceList, cloud_item, month_of

HOUR_S = 3600
_MIB_IN_GIB = 1024
_PARTS_OF_DEVICE = 1000


class ItemKind(StrEnum):
    """What has a price. Each is the name of its field in a price list."""

    VCPU = "vcpu_hour"
    MEMORY = "memory_gib_hour"
    FLAVOR = "flavor_hour"
    DEVICE = "device_hour"
    DISK = "disk_gib_month"
    SNAPSHOT = "snapshot_gib_month"
    ADDRESS = "address_month"
    LABEL_HOUR = "label_hour"
    LABEL_MONTH = "label_month"

    @property
    def is_hourly(self) -> bool:
        return self.endswith("_hour")


# Holdings count these in smaller units than prices do.
_PARTS = {ItemKind.MEMORY: _MIB_IN_GIB, ItemKind.DEVICE: _PARTS_OF_DEVICE}
_NAMES = {
    ItemKind.VCPU: "vCPUs",
    ItemKind.MEMORY: "memory",
    ItemKind.FLAVOR: "flavor {}",
    ItemKind.DEVICE: "device {}",
    ItemKind.DISK: "disks in {}",
    ItemKind.SNAPSHOT: "snapshots in {}",
    ItemKind.ADDRESS: "addresses",
    ItemKind.LABEL_HOUR: "label {}",
    ItemKind.LABEL_MONTH: "label {}",
}
_NAMES_AT_CLOUD = {
    ItemKind.FLAVOR: "instance type {}",
    ItemKind.DISK: "{} disks",
    ItemKind.SNAPSHOT: "snapshots",
    ItemKind.ADDRESS: "public addresses",
}


class Item(NamedTuple):
    """``name`` is that of a flavor, device or pool, or a label with its value; otherwise empty.

    At a cloud it is ``CLOUD/TYPE``, and ``CLOUD`` for addresses.
    """

    kind: ItemKind
    name: str = ""

    @property
    def is_at_cloud(self) -> bool:
        return "/" in self.name or (self.kind is ItemKind.ADDRESS and bool(self.name))


class Charge(NamedTuple):
    """``used`` is the holding's own unit times seconds; ``ticks`` is None without a price."""

    item: Item
    used: int
    ticks: int | None


_VCPU, _MEMORY = Item(ItemKind.VCPU), Item(ItemKind.MEMORY)


def list_in(price_lists: Iterable[PriceList], day: date, cloud: str = "") -> PriceList | None:
    """Return the list that counts in the month of a day: the last one that has begun by then."""
    month = month_of(day)
    in_effect = (one for one in price_lists if one.first_month <= month and one.cloud == cloud)
    return max(in_effect, key=lambda one: one.first_month, default=None)


def tariff_of(price_lists: Iterable[PriceList], day: date) -> Tariff:
    """Return the prices in the month of a day: the cluster's own, and those of its clouds."""
    lists = list(price_lists)
    at_clouds = (list_in(lists, day, cloud) for cloud in sorted({x.cloud for x in lists} - {""}))
    return Tariff(list_in(lists, day), day, tuple(filter(None, at_clouds)))


def seconds_in_month(day: date) -> int:
    return calendar.monthrange(day.year, day.month)[1] * DAY_S


def prices_in(price_list: PriceList) -> Iterator[tuple[Item, str]]:
    """Yield each item of a list with its price."""
    cloud = price_list.cloud
    for kind in ItemKind:
        prices: dict[str, str] | str | None = getattr(price_list, kind)
        if isinstance(prices, dict):
            for name, price in sorted(prices.items()):
                yield Item(kind, cloud_item(cloud, name) if cloud else name), price
        elif prices is not None:
            yield Item(kind, cloud), prices


def item_name(item: Item) -> str:
    """Return an item in words, such as ``disks in fast``."""
    if not item.is_at_cloud:
        return _NAMES[item.kind].format(item.name)
    cloud, _, name = item.name.partition("/")
    return f"{_NAMES_AT_CLOUD[item.kind].format(name)} at {cloud}"


def decimal_text(number: int, decimals: int) -> str:
    """Return so many of the smallest units as a decimal number: 1205 and 2 make ``12.05``."""
    whole, rest = divmod(number, 10**decimals)
    return f"{whole}.{rest:0{decimals}}" if decimals else str(whole)


def rounded(exact: Fraction, decimals: int) -> int:
    """Return a number in its smallest units, such as cents; a half goes up."""
    return int(exact * 10**decimals + Fraction(1, 2))


def billed_s(used_s: int, unit_s: int) -> int:
    """Return a time rounded up to whole billing units."""
    return -(-used_s // unit_s) * unit_s


class Tariff:
    """The prices in the month of ``day``. Without a list, nothing has a price.

    ``price_list`` has the currency: it is the cluster's own list, or else the first of a cloud.
    Lists in another currency do not count.
    """

    def __init__(self, own: PriceList | None, day: date, clouds: Iterable[PriceList] = ()) -> None:
        lists = [one for one in (own, *clouds) if one is not None]
        self.lists = [one for one in lists if one.currency == lists[0].currency]
        self.price_list = price_list = next(iter(lists), None)
        self._bills_stopped = {one.cloud for one in self.lists if one.bills_stopped}
        self.billing_units_s = {one.cloud: one.billing_unit_s for one in self.lists}
        self.decimals = 2 if price_list is None else price_list.decimals
        self.month_s = seconds_in_month(day)
        self.ticks_in_one: int = 10**PRICE_DECIMALS * _MIB_IN_GIB * _PARTS_OF_DEVICE * self.month_s
        self.prices = {item: price for one in self.lists for item, price in prices_in(one)}
        self._rates = {
            item: int(Fraction(price) * self.ticks_in_one * self.quantity(item, 1))
            for item, price in self.prices.items()
        }

    def charges(self, holding: Holding, held_s: int, run_s: int) -> list[Charge]:
        """Return what a holding uses and costs in so many seconds, item by item.

        The seconds are those of a ledger's ``Line``, whose ``lost_s`` cost nothing.
        """
        counts = [(item, count * run_s) for item, count in self._while_running(holding)]
        counts += [(item, count * held_s) for item, count in self._always(holding)]
        return [Charge(item, used, self.ticks(item, used)) for item, used in counts if used]

    def rates(self, holding: Holding) -> tuple[int, int]:
        """Return the ticks that a holding costs for each second of ``held_s``, and of ``run_s``."""
        held = sum(self._rates.get(item, 0) * n for item, n in self._always(holding))
        run = sum(self._rates.get(item, 0) * n for item, n in self._while_running(holding))
        return held, run

    def ticks(self, item: Item, used: int) -> int | None:
        """Return what a use of an item costs; None if the item has no price."""
        rate = self._rates.get(item)
        return None if rate is None else rate * used

    def quantity(self, item: Item, used: int) -> Fraction:
        """Return a use in the unit of the item's price, such as GiB-hours."""
        period_s = HOUR_S if item.kind.is_hourly else self.month_s
        return Fraction(used, period_s * _PARTS.get(item.kind, 1))

    def cents(self, ticks: int) -> int:
        """Return ticks rounded to the currency's smallest unit."""
        return rounded(Fraction(ticks, self.ticks_in_one), self.decimals)

    def text(self, cents: int) -> str:
        return decimal_text(cents, self.decimals)

    def _while_running(self, holding: Holding) -> Iterator[tuple[Item, int]]:
        flavor = Item(ItemKind.FLAVOR, holding.flavor)
        if holding.cloud:
            yield flavor, int(holding.cloud not in self._bills_stopped)
        elif flavor in self._rates:
            yield flavor, 1
        else:
            yield _VCPU, holding.vcpus
            yield _MEMORY, holding.memory_mib
        for name, parts in holding.devices.items():
            yield Item(ItemKind.DEVICE, name), parts
        yield from self._surcharges(holding, ItemKind.LABEL_HOUR)

    def _always(self, holding: Holding) -> Iterator[tuple[Item, int]]:
        for pool, gib in holding.disk_gib.items():
            yield Item(ItemKind.DISK, pool), gib
        for pool, gib in holding.snapshot_gib.items():
            yield Item(ItemKind.SNAPSHOT, pool), gib
        yield Item(ItemKind.ADDRESS, holding.cloud), holding.addresses
        if holding.cloud in self._bills_stopped:
            yield Item(ItemKind.FLAVOR, holding.flavor), 1
        yield from self._surcharges(holding, ItemKind.LABEL_MONTH)

    def _surcharges(self, holding: Holding, kind: ItemKind) -> Iterator[tuple[Item, int]]:
        """Yield the labels that have a price; other labels are no items. Only local VMs pay."""
        is_local_vm = not (holding.is_volume or holding.cloud)
        if self.price_list is not None and getattr(self.price_list, kind) and is_local_vm:
            for key, value in holding.labels.items():
                if (item := Item(kind, f"{key}={value}")) in self._rates:
                    yield item, 1

"""Tests what holdings cost by a price list, with numbers that a reader can check."""

from __future__ import annotations

from datetime import date
from fractions import Fraction

import pytest

from controlplane.features.costs.prices import HOUR_S, Tariff, item_name, list_in
from shared.records.ledger import Holding
from tests.worlds.features.prices import a_list

NOVEMBER = date(2026, 11, 1)
VM = Holding(
    id="vm-1",
    tenant="web",
    name="web-1",
    labels={"os": "windows", "support": "gold", "app": "shop"},
    flavor="large",
    vcpus=2,
    memory_mib=1536,
    devices={"l4": 2000},
    disk_gib={"fast": 10, "new": 5},
    snapshot_gib={"fast": 4},
    addresses=1,
)


def costs(tariff: Tariff, held_s: int, run_s: int) -> dict[str, Fraction | None]:
    return {
        item_name(item): None if ticks is None else Fraction(ticks, tariff.ticks_in_one)
        for item, _, ticks in tariff.charges(VM, held_s, run_s)
    }


def test_each_item_costs_its_price_and_others_have_no_amount() -> None:
    prices = a_list(
        vcpu_hour="0.01",
        memory_gib_hour="0.004",
        device_hour={"l4": "0.5"},
        disk_gib_month={"fast": "0.12"},
        snapshot_gib_month={"fast": "0.05"},
        address_month="2",
        label_hour={"os=windows": "0.02", "os=rhel": "9"},
        label_month={"support=gold": "30"},
    )
    tariff = Tariff(prices, NOVEMBER)

    assert costs(tariff, tariff.month_s, 100 * HOUR_S) == {
        "vCPUs": 2,
        "memory": Fraction("0.6"),
        "device l4": 100,
        "label os=windows": 2,
        "disks in fast": Fraction("1.2"),
        "disks in new": None,
        "snapshots in fast": Fraction("0.2"),
        "addresses": 2,
        "label support=gold": 30,
    }
    held, run = tariff.rates(VM)
    assert tariff.text(tariff.cents(held * tariff.month_s + run * 100 * HOUR_S)) == "138.00"


def test_a_flavor_price_replaces_those_of_vcpus_and_memory() -> None:
    tariff = Tariff(a_list(vcpu_hour="1", flavor_hour={"large": "0.3"}), NOVEMBER)
    assert costs(tariff, 0, 10 * HOUR_S) == {"flavor large": 3, "device l4": None}


@pytest.mark.parametrize("day", [date(2027, 2, 9), date(2028, 2, 29), NOVEMBER, date(2027, 1, 31)])
def test_the_smallest_price_is_exact_in_months_of_every_length(day: date) -> None:
    least = "0.000000001"
    tariff = Tariff(a_list(memory_gib_hour=least, disk_gib_month={"fast": least}), day)
    found = costs(tariff, tariff.month_s, 1)
    assert found["disks in fast"] == 10 * Fraction(least)
    assert found["memory"] == Fraction(least) * Fraction(3, 2) / HOUR_S


@pytest.mark.parametrize(
    ("currency", "price", "text"),
    [
        ("EUR", "0.005", "0.01"),
        ("EUR", "0.0049", "0.00"),
        ("JPY", "2.5", "3"),
        ("KWD", "1.0005", "1.001"),
    ],
)
def test_a_total_is_rounded_to_the_smallest_unit_of_its_currency(currency, price, text) -> None:
    tariff = Tariff(a_list(currency=currency, address_month=price), NOVEMBER)
    assert tariff.text(tariff.cents(tariff.rates(VM)[0] * tariff.month_s)) == text


def test_a_list_counts_from_its_month_until_the_next_one_begins() -> None:
    later, earlier = lists = [a_list("2027-01"), a_list("2026-11")]
    days = (date(2026, 10, 31), NOVEMBER, date(2026, 12, 31), date(2027, 1, 1), date(2037, 1, 1))
    assert [list_in(lists, day) for day in days] == [None, earlier, earlier, later, later]

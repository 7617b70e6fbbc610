"""Tests the page Costs with its price lists, budgets, and the price of a new VM."""

from __future__ import annotations

import csv
import re
from datetime import UTC, date, datetime
from decimal import Decimal

import pytest
from msgspec.structs import replace
from playwright.sync_api import Page, expect

from controlplane.ports.ledger import LedgerReader
from shared.records.identity import Role
from shared.records.ledger import ONE_DAY, Gap
from shared.records.price_lists import PriceList, month_of
from tests.console.conftest import Open
from tests.console.samples.ledger import SHOP, age
from tests.console.served_world import ServedWorld
from tests.worlds.console.create import open_form


def end_of_last_month(served: ServedWorld) -> date:
    """Return a day of the last whole month that the ledger has."""
    today: date = served.world.context.ports[LedgerReader].days[-2].day
    return today.replace(day=1) - ONE_DAY


def open_last_month(served: ServedWorld, open_page: Open, **more: str) -> Page:
    return open_page(served, f"/costs?month={month_of(end_of_last_month(served))}", **more)


def cost_of_shop(served: ServedWorld) -> Decimal:
    """Return what 8 vCPUs and 16 GiB have cost in the last month."""
    return (Decimal("0.144") * 24 * end_of_last_month(served).day).quantize(Decimal("0.01"))


def test_month_is_shown_divided_and_downloaded_for_all_tenants(
    sights: ServedWorld, open_page: Open
) -> None:
    page = open_last_month(sights, open_page)
    rows = page.get_by_role("region", name="Costs").get_by_role("row")
    expect(rows.filter(has_text="shop").get_by_role("cell").nth(1)).to_have_text(
        str(cost_of_shop(sights))
    )
    expect(page.get_by_role("region", name="Unused capacity")).to_contain_text("vCPU hours")

    page.get_by_label("Group by", exact=True).select_option("label:role")
    page.get_by_label("Invoice amount to split").fill("123456789012.35")
    page.keyboard.press("Enter")

    expect(rows.filter(has_text="Total")).to_contain_text("123,456,789,012.35")
    expect(rows.filter(has_text="not labelled")).to_be_visible()
    with page.expect_download() as download:
        page.get_by_role("button", name="Download CSV").click()
    saved = list(csv.DictReader(download.value.path().read_text().splitlines()))
    assert {row["tenant"] for row in saved} == {"default", "shop"}
    assert sum(Decimal(row["share"]) for row in saved) == Decimal("123456789012.35")


@pytest.mark.long
def test_member_sees_the_own_costs_and_budget_only(aged: ServedWorld, open_page: Open) -> None:
    page = open_last_month(aged, open_page, cookie=aged.user_cookie("eve", Role.VIEWER, SHOP))

    expect(page.locator(".headline")).to_have_text(f"{cost_of_shop(aged)} EUR")
    expect(page.get_by_role("region", name="Costs")).to_contain_text("till")
    expect(
        page.get_by_text(re.compile("Unused capacity|Invoice amount|All tenants"))
    ).to_have_count(0)

    page.get_by_role("link", name="Report").click()
    expect(page.get_by_text(re.compile(r"Budget of shop: [\d.]+ of 500\sEUR"))).to_be_visible()


@pytest.mark.long
def test_price_list_is_corrected_added_and_deleted(
    cell: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    expected.append("422 for POST")
    page = open_page(cell, "/costs?tab=prices")
    form = page.get_by_role("dialog")
    page.get_by_role("button", name="Add price list").click()
    form.get_by_label("Name", exact=True).fill("next")
    for label, typed in {
        "Valid from": f"{datetime.now(UTC).year + 2}-01",
        "Currency": "eur",
        "vCPU, per hour": "0,01",
        "GiB of disk": "default=0.05, fast=0,12",
        "Surcharge for label, per month": "os=windows=15",
    }.items():
        form.get_by_role("textbox", name=label).fill(typed)
    page.keyboard.press("Enter")
    expect(form.locator(".wrong")).to_have_count(2)

    form.get_by_role("textbox", name="vCPU, per hour").fill("0.000000001")
    form.get_by_role("textbox", name="GiB of disk").fill("default=0.05, fast=0.12")
    page.keyboard.press("Enter")

    expect(page.get_by_role("region", name="Prices of next")).to_contain_text("0.000000001")
    (stored,) = cell.world.state.all_of(PriceList)
    assert stored.record.disk_gib_month == {"default": "0.05", "fast": "0.12"}
    assert stored.record.label_month == {"os=windows": "15"}
    page.get_by_role("button", name="Delete next").click()
    form.get_by_role("button", name="Delete").click()
    expect(page.get_by_text("Without one, reports show")).to_be_visible()


@pytest.mark.long
def test_form_of_a_new_vm_tells_the_price_of_a_month(sights: ServedWorld, open_page: Open) -> None:
    page = open_page(sights, "/vms")

    with page.expect_response(lambda got: "dry_run" in got.url and got.ok) as answer:
        open_form(page, "template:web")

    price = answer.value.json()["vms"][0]["price"]
    expect(page.get_by_role("complementary", name="Plan")).to_contain_text(
        f"{price['running']} EUR if always running, {price['stopped']} EUR if stopped."
    )


@pytest.mark.long
def test_report_without_prices_has_amounts_and_names_its_gap(
    cell: ServedWorld, open_page: Open
) -> None:
    ledger = age(cell)
    (prices,) = cell.world.state.all_of(PriceList)
    cell.call(cell.world.state.remove, PriceList, prices.record.id)
    place = [each.day for each in ledger.days].index(end_of_last_month(cell))
    day = ledger.days[place]
    ledger.days[place] = replace(day, gaps=(Gap(day.start_s + 3600, day.start_s + 7200),))

    page = open_last_month(cell, open_page)

    expect(page.locator(".headline")).to_have_text("No prices")
    expect(page.get_by_role("region", name="Costs")).to_contain_text("vCPU hours")
    expect(
        page.get_by_text(re.compile("01:00 UTC to .*02:00 UTC, usage is unknown"))
    ).to_be_visible()


@pytest.mark.long
def test_budget_is_refused_set_and_removed(
    aged: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    expected.append("422 for PATCH")
    page = open_page(aged, "/access?tab=tenants")
    row = page.get_by_role("row").filter(has_text="shop")
    row.get_by_role("button", name="Budget").click()
    page.get_by_label("Monthly budget").fill("lots")
    page.keyboard.press("Enter")
    expect(page.locator(".wrong")).to_contain_text("Monthly budget")

    for typed, shown in (("1200.50", "1,200.50"), ("", "–")):
        page.get_by_label("Monthly budget").fill(typed)
        page.keyboard.press("Enter")
        expect(row.get_by_role("cell").nth(2)).to_have_text(shown)
        row.get_by_role("button", name="Budget").click()


@pytest.mark.long
@pytest.mark.parametrize("name", ["forecast.lead_days", "ledger.keep_days"])
def test_setting_of_the_ledger_is_changed(cell: ServedWorld, open_page: Open, name: str) -> None:
    page = open_page(cell, "/cluster?tab=settings")
    row = page.get_by_role("row").filter(has=page.get_by_text(name, exact=True))

    row.get_by_role("button", name="Edit").click()
    page.get_by_label("Value").fill("400" if name.startswith("ledger") else "60")
    page.keyboard.press("Enter")

    expect(row.get_by_role("cell").nth(1)).to_have_text(re.compile("^(400|60)$"))

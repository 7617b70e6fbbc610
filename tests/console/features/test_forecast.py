"""Tests the page Forecast, and what the pages of the ledger do without rights or routes."""

from __future__ import annotations

import re
from datetime import date

import pytest
from playwright.sync_api import Locator, Page, expect

from shared.records.identity import Role
from tests.console.accessibility import barriers
from tests.console.browser import settle
from tests.console.conftest import Open
from tests.console.samples.ledger import SHOP, age
from tests.console.served_world import ServedWorld


def card(page: Page, title: str) -> Locator:
    return page.locator(".card").filter(has=page.get_by_role("heading", name=title, exact=True))


def written(day: str) -> re.Pattern[str]:
    """Return a day as the console writes it; browsers shorten September in two ways."""
    parsed = date.fromisoformat(day)
    return re.compile(rf"{parsed.day} {parsed:%b}t? {parsed.year}")


def test_list_of_nodes_leads_to_the_dates_and_planned_vms_count(
    sights: ServedWorld, open_page: Open
) -> None:
    page = open_page(sights, "/nodes")
    expect(page.locator(".next-full")).to_contain_text("Memory may be full by")

    with page.expect_response("**/forecasts") as answer:
        page.locator(".next-full").get_by_role("link").click()

    memory, facts = answer.value.json()["forecasts"][0], card(page, "Memory").locator("dl > div")
    expect(facts.filter(has_text="Order hardware by")).to_contain_text(written(memory["order_by"]))
    expect(facts.filter(has_text="Earliest")).to_contain_text(written(memory["earliest_full_on"]))
    expect(card(page, "Memory").locator("canvas")).to_be_visible()
    expect(page.get_by_role("region", name="Forecast accuracy: Memory")).to_contain_text(
        "30 days ahead"
    )

    page.get_by_label("What if: additional VMs").fill("20")
    page.get_by_label("Flavor").select_option("m.large")
    page.get_by_role("button", name="Simulate").click()

    expect(page.get_by_text("With 20 more VMs: Memory")).to_contain_text("Order hardware now")
    expect(card(page, "vCPUs")).to_contain_text("80 more")


@pytest.mark.long
def test_forecast_by_label_has_each_group_and_refuses_an_unknown_label(
    sights: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    expected.append("422 for GET")
    page = open_page(sights, "/forecast?by=rack")
    expect(card(page, "Memory of rack=b")).to_contain_text("of 512 GiB")

    page.goto(f"{sights.url}/forecast?by=row")
    expect(page.get_by_role("alert")).to_contain_text("no node has the label 'row'")

    page.get_by_label("Nodes", exact=True).select_option("")
    expect(card(page, "Memory")).to_contain_text("of 1 TiB")


@pytest.mark.long
@pytest.mark.parametrize("days", [1, 5])
def test_young_ledger_gives_no_dates_and_no_recommendations(
    cell: ServedWorld, open_page: Open, days: int
) -> None:
    age(cell, days)
    page = open_page(cell, "/forecast")

    expect(page.get_by_text("Not enough history for a forecast yet.")).to_be_visible()
    expect(page.get_by_text("Order hardware by", exact=True)).to_have_count(0)
    assert barriers(page) == {}
    page.get_by_role("link", name="Recommendations").click()
    expect(page.get_by_text("Recommendations need 30 days of history")).to_be_visible()


@pytest.mark.long
def test_member_of_a_tenant_gets_no_forecast(aged: ServedWorld, open_page: Open) -> None:
    page = open_page(aged, "/forecast", cookie=aged.user_cookie("eve", Role.OPERATOR, SHOP))

    expect(page.get_by_text("role viewer of the whole cluster")).to_be_visible()
    expect(page.get_by_role("link", name="Forecast")).to_have_count(0)


@pytest.mark.long
@pytest.mark.parametrize("path", ["/forecast", "/recommendations", "/costs", "/costs?tab=prices"])
def test_page_says_that_an_older_replica_lacks_its_route(
    sights: ServedWorld, open_page: Open, expected: list[str], path: str
) -> None:
    expected.append("404 for GET")
    page = open_page(sights, "/access")
    settle(page)
    page.route(
        re.compile("/api/v1/(forecasts|recommendations|costs|price-lists)"),
        lambda route: route.continue_(url=f"{sights.url}/api/v1/unknown"),
    )

    page.goto(sights.url + path)

    expect(page.get_by_text("not available until this replica is upgraded")).to_be_visible()

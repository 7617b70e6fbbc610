"""Tests the page Policies, and admission rules on a VM's page and in the create form."""

from __future__ import annotations

import pytest
from playwright.sync_api import Page, expect

from tests.console.accessibility import barriers
from tests.console.conftest import Open
from tests.console.served_world import ServedWorld
from tests.worlds.console.create import open_form
from tests.worlds.core.world import ready_image

RULE = {"Name": "owner", "Expression": "'owner' in vm.labels", "Message": "Name an <b>owner</b>"}


def submit(page: Page, fields: dict[str, str], verb: str) -> None:
    dialog = page.get_by_role("dialog").last
    for label, value in fields.items():
        dialog.get_by_label(label, exact=True).fill(value)
    dialog.get_by_role("button", name=verb, exact=True).click()


def add_rule(page: Page, mode: str) -> None:
    page.get_by_role("button", name="Add admission rule").click()
    page.get_by_label("Mode", exact=True).select_option(mode)
    submit(page, RULE, "Check")
    expect(page.get_by_role("dialog").last).to_contain_text("VMs of all tenants")
    submit(page, {}, "Add")
    expect(page.get_by_role("row").filter(has_text="owner")).to_contain_text(mode)


def test_violation_is_reported_and_exempted(cell: ServedWorld, open_page: Open) -> None:
    page = open_page(cell, "/policies?tab=admission-rule")
    add_rule(page, "audit")
    page.get_by_role("link", name="Violations").click()
    row = page.get_by_role("row").filter(has=page.get_by_role("link")).first
    expect(row).to_contain_text(RULE["Message"])
    with page.expect_download() as saved:
        page.get_by_role("button", name="Download CSV").click()
    assert RULE["Message"] in saved.value.path().read_text()

    row.get_by_role("button").click()
    submit(page, {"Until": "2099-01-01T12:00", "Reason": "is being retired"}, "Exempt")

    expect(row).to_contain_text("is being retired")
    row.get_by_role("link").click()
    expect(page.get_by_text("Exempt from admission rule owner until")).to_be_visible()


@pytest.mark.long
@pytest.mark.parametrize("mode", ["warn", "deny"])
def test_create_form_shows_the_message(
    cell: ServedWorld, open_page: Open, expected: list[str], mode: str
) -> None:
    expected.append("422")
    cell.call(cell.world.state.put, ready_image(cell.world.ids.new("image"), "debian-12"), 1)
    page = open_page(cell, "/policies?tab=admission-rule")
    add_rule(page, mode)
    page.get_by_role("link", name="VMs", exact=True).click()
    open_form(page, "image:debian-12")
    page.get_by_label("Name", exact=True).fill("edge")

    expect(page.get_by_text(f"admission rule owner: {RULE['Message']}")).to_be_visible()


@pytest.mark.long
def test_event_rule_is_added_and_enabled(cell: ServedWorld, open_page: Open) -> None:
    page = open_page(cell, "/policies?tab=event-rule")
    page.get_by_role("button", name="Add event rule").click()
    submit(page, {"Name": "failing", "Event kinds": "node.hardware_failing"}, "Add")
    row = page.get_by_role("row").filter(has_text="failing")
    expect(row).to_contain_text("logging")

    page.get_by_role("button", name="Actions for failing").click()
    page.get_by_role("menuitem", name="Enable").click()
    submit(page, {}, "Enable")

    expect(row).to_contain_text("enabled")
    page.get_by_role("button", name="failing", exact=True).click()
    expect(page.get_by_text("No event has matched.")).to_be_visible()
    assert barriers(page) == {}

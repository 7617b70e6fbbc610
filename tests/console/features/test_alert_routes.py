"""Tests the tab Alert routes of the page Notifications."""

from __future__ import annotations

from playwright.sync_api import expect

from controlplane.features.alerts.port import Receivers
from tests.console.conftest import Open
from tests.console.served_world import ServedWorld
from tests.worlds.features.alerting.receivers import HandReceivers


def test_routes_are_added_tested_and_deleted(
    cell: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    expected.append("422 for POST")
    receivers = cell.world.context.ports[Receivers] = HandReceivers()
    page = open_page(cell, "/webhooks?tab=routes")
    dialog = page.get_by_role("dialog")
    page.get_by_role("button", name="Add alert route").click()
    dialog.get_by_label("Name", exact=True).fill("ops")
    dialog.get_by_label("Email addresses").fill("a@example.com, b@example.com")
    dialog.get_by_label("Only alerts").fill("severity=high")
    page.keyboard.press("Enter")
    expect(dialog.locator(".wrong .field-error")).to_contain_text("must be one of")
    dialog.get_by_label("Only alerts").fill("severity=critical")
    page.keyboard.press("Enter")
    expect(page.get_by_role("cell")).to_contain_text(["ops", "severity=critical", "b@example.com"])

    page.get_by_role("button", name="Test ops").click()
    dialog.get_by_role("button", name="Done").click()
    assert receivers.taken == [("ops", [])]

    page.get_by_role("button", name="Add alert route").click()
    dialog.get_by_label("Name", exact=True).fill("pager")
    dialog.get_by_label("Receiver").select_option("standard")
    dialog.get_by_label("URL", exact=True).fill("https://pager.example.com/in")
    page.keyboard.press("Enter")
    expect(dialog.locator(".secret")).to_contain_text("whsec_")
    dialog.get_by_role("button", name="Done").click()

    page.get_by_role("button", name="Delete ops").click()
    dialog.get_by_role("button", name="Delete").click()
    expect(page.locator("td strong")).to_have_text(["pager"])

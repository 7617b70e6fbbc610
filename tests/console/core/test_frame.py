"""Tests what all pages share: the way to them by keyboard, and going back from a dialog."""

from __future__ import annotations

from playwright.sync_api import expect

from tests.console.conftest import Open
from tests.console.served_world import ServedWorld


def test_the_first_key_leads_past_the_sections(sights: ServedWorld, open_page: Open) -> None:
    page = open_page(sights, "/vms")
    expect(page.get_by_role("heading", name="VMs")).to_be_visible()

    page.keyboard.press("Tab")
    expect(page.get_by_role("link", name="Skip to the page")).to_be_focused()
    page.keyboard.press("Enter")

    expect(page.get_by_role("main")).to_be_focused()


def test_enter_presses_a_button_beside_a_list(sights: ServedWorld, open_page: Open) -> None:
    """Elsewhere it opens the list's present row."""
    page = open_page(sights, "/vms")
    expect(page.get_by_role("row").nth(1)).to_be_visible()

    page.get_by_role("button", name="Create VM").press("Enter")

    expect(page.get_by_role("dialog", name="Create VM")).to_be_visible()


def test_back_closes_a_dialog_with_its_page(sights: ServedWorld, open_page: Open) -> None:
    page = open_page(sights, "/nodes")
    page.locator("nav a[href='/vms']").click()
    page.get_by_role("button", name="Create VM").click()
    expect(page.get_by_role("dialog")).to_be_visible()

    page.go_back()

    expect(page.get_by_role("heading", name="Nodes")).to_be_visible()
    expect(page.get_by_role("dialog")).to_have_count(0)

"""Tests the pages of accounts: a user gets a role, logs in, and sees what it allows."""

from __future__ import annotations

from playwright.sync_api import expect

from shared.records.identity import Role
from tests.console.conftest import Open
from tests.console.served_world import ServedWorld

PASSWORD = "correct horse battery"


def test_a_new_user_logs_in_with_their_role(
    cell: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    page = open_page(cell, "/access?tab=users")
    page.get_by_role("button", name="Add user").click()
    form = page.get_by_role("dialog")
    form.get_by_label("Name").fill("ada")
    form.get_by_label("Initial password").fill(PASSWORD)
    form.get_by_role("button", name="Add").click()
    row = page.get_by_role("row").filter(has_text="ada")

    expect(form.get_by_role("heading")).to_have_text("Assign role to ada")
    form.get_by_label("Role").select_option("viewer")
    form.get_by_role("button", name="Assign").click()
    expect(row).to_contain_text("viewer in default")

    # Without a cookie the console asks who is there.
    expected.append("401")
    other = open_page(cell, "/vms", cookie="")
    other.get_by_label("Name").fill("ada")
    other.get_by_label("Password").fill("a wrong one")
    other.get_by_role("button", name="Log in", exact=True).click()
    expect(other.get_by_role("alert")).to_contain_text("The user name or password is incorrect")
    other.get_by_label("Password").fill(PASSWORD)
    other.keyboard.press("Enter")
    expect(other.get_by_role("heading", name="VMs")).to_be_visible()
    expect(other.get_by_role("link", name="Nodes")).not_to_be_visible()
    expect(other.get_by_role("button", name="Create VM")).to_have_attribute("aria-disabled", "true")


def test_a_key_is_shown_once(cell: ServedWorld, open_page: Open) -> None:
    page = open_page(cell, "/access?tab=keys", cookie=cell.user_cookie("ada", Role.CLUSTER_ADMIN))
    page.get_by_role("button", name="Add API key").click()
    form = page.get_by_role("dialog")
    form.get_by_label("Name").fill("backup-job")
    form.get_by_label("Plan-only").check()
    form.get_by_role("button", name="Add").click()

    expect(form.locator(".secret")).to_contain_text("nck_")
    form.get_by_role("button", name="Done").click()
    expect(page.get_by_role("row").filter(has_text="backup-job")).to_contain_text("plan-only")

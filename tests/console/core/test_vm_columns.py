"""Tests the VM list's columns CPU use, uptime and last backup."""

from __future__ import annotations

import re

from playwright.sync_api import Locator, Page, expect

from tests.console.conftest import Open
from tests.console.served_world import ServedWorld


def cells(page: Page, vm: str) -> Locator:
    row = page.get_by_role("row").filter(has=page.get_by_role("link", name=vm, exact=True))
    return row.locator("[data-column=cpu], [data-column=uptime], [data-column=backup]")


def test_columns_tell_values_from_none_and_unknown(
    cell: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    page = open_page(cell, "/vms?q=name:web*,spare*&sort=-backup")
    expect(cells(page, "web-2")).to_have_text([re.compile(r"^[1-9]\d? %$"), "6 h", "3 d ago"])
    expect(cells(page, "spare-1")).to_have_text(["\N{EN DASH}", "\N{EN DASH}", "none"])
    # Its node is unreachable.
    expect(cells(page, "web-3").nth(1)).to_have_text("unknown")
    expect(page.locator("[data-column=name]").last).to_have_text("spare-1")

    expected.append("500 for GET")
    page.route(re.compile("/v1/(metrics|last-backups)"), lambda route: route.fulfill(status=500))
    with page.expect_response("**/last-backups"):
        page.reload()
    expect(cells(page, "web-2")).to_have_text(["unknown", "6 h", "unknown"])

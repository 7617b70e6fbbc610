"""Tests how many clicks the usual tasks take, from where the object is in sight.

Typing is not counted. Choosing in a list that opens counts two.
"""

from __future__ import annotations

import re

from playwright.sync_api import Locator, Page, expect

from tests.console.conftest import Open
from tests.console.served_world import ServedWorld


class Mouse:
    """Clicks in a page, and counts."""

    def __init__(self, page: Page) -> None:
        self.clicks = 0
        self.page = page

    def click(self, found: Locator) -> None:
        found.click()
        self.clicks += 1

    def press(self, name: str | re.Pattern[str]) -> None:
        """Click a button by its name."""
        exact = isinstance(name, str)
        self.click(self.page.get_by_role("button", name=name, exact=exact).first)

    def choose(self, label: str, option: str) -> None:
        self.page.get_by_label(label, exact=True).select_option(option)
        self.clicks += 2


def row(page: Page, name: str) -> Locator:
    return page.locator(".grid-row", has=page.get_by_role("link", name=name, exact=True))


def test_create_a_vm(cell: ServedWorld, open_page: Open) -> None:
    """The second time the last template is chosen already."""
    page = open_page(cell, "/vms?q=web")
    first, second = Mouse(page), Mouse(page)

    first.press("Create VM")
    first.choose("Source", "template:web")
    first.press("Create")
    expect(row(page, "web-9")).to_be_visible()
    second.press("Create VM")
    second.press("Create")
    expect(row(page, "web-10")).to_be_visible()

    assert (first.clicks, second.clicks) == (4, 2)


def test_open_a_console(cell: ServedWorld, open_page: Open) -> None:
    page = open_page(cell, "/vms?q=web")
    mouse = Mouse(page)

    mouse.press("Open the console of web-5")

    expect(page).to_have_url(re.compile(r"/vms/web-5\?tab=console"))
    expect(page.frame_locator("iframe").locator("canvas").first).to_be_visible()
    assert mouse.clicks == 1


def test_drain_a_node(cell: ServedWorld, open_page: Open) -> None:
    page = open_page(cell, "/nodes")
    mouse = Mouse(page)

    mouse.click(page.get_by_role("link", name="n1", exact=True))
    mouse.press(re.compile("^Drain"))
    mouse.click(page.get_by_role("dialog").get_by_role("button", name=re.compile("^Drain")))

    expect(page.get_by_role("dialog")).to_contain_text("The drain continues")
    assert mouse.clicks == 3


def test_migrate_a_vm(cell: ServedWorld, open_page: Open) -> None:
    page = open_page(cell, "/vms?q=web-5")
    mouse = Mouse(page)

    mouse.click(page.get_by_role("link", name="web-5", exact=True))
    mouse.press(re.compile("^Migrate"))
    mouse.press(re.compile("^Migrate to n"))

    expect(page.get_by_role("dialog")).to_have_count(0)
    expect(page.locator("main")).to_contain_text("Migrating")
    assert mouse.clicks == 3


def test_add_a_disk(cell: ServedWorld, open_page: Open) -> None:
    page = open_page(cell, "/vms?q=web-5")
    mouse = Mouse(page)

    mouse.click(page.get_by_role("link", name="web-5", exact=True))
    mouse.press("Add disk")
    page.keyboard.type("data")
    mouse.click(page.get_by_role("dialog").get_by_role("button", name=re.compile("^Add")))

    expect(page.get_by_role("dialog")).to_have_count(0)
    assert mouse.clicks == 3


def test_see_why_a_vm_does_not_start(cell: ServedWorld, open_page: Open) -> None:
    page = open_page(cell, "/vms?q=report")
    mouse = Mouse(page)

    expect(row(page, "report-1")).to_contain_text("no node has 585.9 GiB free")
    assert mouse.clicks == 0

    mouse.click(row(page, "report-1").get_by_role("link", name=re.compile("^memory:")))
    for name in ("n1", "n2", "n3", "n4"):
        expect(page.get_by_role("tabpanel").or_(page.locator("main"))).to_contain_text(name)
    assert mouse.clicks == 1


def test_vm_is_moved_and_its_console_opened_by_keyboard_alone(
    cell: ServedWorld, open_page: Open
) -> None:
    page = open_page(cell, "/vms?q=web-5")
    expect(row(page, "web-5")).to_be_visible()

    page.keyboard.press("j")
    expect(page.get_by_role("complementary", name="web-5")).to_be_visible()
    page.keyboard.press("m")
    expect(page.get_by_role("button", name=re.compile("^Migrate to n"))).to_be_focused()
    page.keyboard.press("Enter")
    expect(page.get_by_role("dialog")).to_have_count(0)
    expect(row(page, "web-5")).to_contain_text("Migrating")

    page.keyboard.press("c")
    expect(page).to_have_url(re.compile(r"/vms/web-5\?tab=console"))

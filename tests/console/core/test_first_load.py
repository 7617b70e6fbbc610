"""Tests how much a browser has to load before it shows the first page."""

from __future__ import annotations

import re

from playwright.sync_api import Page, Route, expect

from shared.text.units import KIB
from tests.console.browser import settle
from tests.console.conftest import Open
from tests.console.served_world import ServedWorld

SIZE_MAX = 120 * KIB
REQUESTS_MAX = 40
# The page is usable without the map's code, styles and rows, the graphs that follow them, and the
# cluster's state for the banner of a shutdown.
AFTER_FIRST_PAINT = re.compile(r"/(overview/map|parts/styles)\.js$|\?view=row|/v1/cluster$")
REST_SIZE_MAX = 90 * KIB
REST_REQUESTS_MAX = 35
# Each is loaded only where it is seen.
LATER = ("novnc", "xterm")
LOADED = """() => ["navigation", "resource"]
  .flatMap((kind) => performance.getEntriesByType(kind))
  .map(({ name, encodedBodySize }) => [name, encodedBodySize])"""


def loaded(page: Page) -> dict[str, int]:
    """Return the size in bytes, as sent, of everything that a page has loaded."""
    return dict(page.evaluate(LOADED))


def test_the_first_page_is_small(sights: ServedWorld, open_page: Open) -> None:
    page = open_page(sights, "/healthz")
    held: list[Route] = []

    def hold(route: Route) -> None:
        held.append(route)

    page.route(AFTER_FIRST_PAINT, hold)
    page.goto(sights.url, wait_until="commit")
    expect(page.get_by_role("heading", name="Needs attention")).to_be_visible()
    settle(page)
    first = loaded(page)

    assert len(first) <= REQUESTS_MAX, sorted(first)
    assert sum(first.values()) <= SIZE_MAX, first
    assert [name for name in first if any(part in name for part in (*LATER, "uplot"))] == []

    for route in held:
        route.continue_()
    expect(page.get_by_role("listbox", name="VMs of n1")).to_be_visible()
    settle(page)
    rest = {name: size for name, size in loaded(page).items() if name not in first}

    assert len(rest) <= REST_REQUESTS_MAX, sorted(rest)
    assert sum(rest.values()) <= REST_SIZE_MAX, rest
    assert [name for name in rest if any(part in name for part in LATER)] == []

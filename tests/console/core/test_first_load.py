"""Tests how much a browser has to load before it shows the first page."""

from __future__ import annotations

from playwright.sync_api import Page

from shared.text.units import KIB
from tests.console.browser import settle
from tests.console.conftest import Open
from tests.console.served_world import ServedWorld

SIZE_MAX = 120 * KIB
REQUESTS_MAX = 40
# Each is loaded only where it is seen.
LATER = ("novnc", "xterm", "uplot")
LOADED = """() => ["navigation", "resource"]
  .flatMap((kind) => performance.getEntriesByType(kind))
  .map(({ name, encodedBodySize }) => [name, encodedBodySize])"""


def loaded(page: Page) -> dict[str, int]:
    """Return the size in bytes, as sent, of everything that a page has loaded."""
    return dict(page.evaluate(LOADED))


def test_the_first_page_is_small(sights: ServedWorld, open_page: Open) -> None:
    page = open_page(sights, "/")
    settle(page)
    sizes = loaded(page)

    assert len(sizes) <= REQUESTS_MAX, sorted(sizes)
    assert sum(sizes.values()) <= SIZE_MAX, sizes
    assert [name for name in sizes if any(part in name for part in LATER)] == []

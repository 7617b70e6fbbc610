"""Shares the fixtures of ``tests/console/core/test_create.py``."""

from __future__ import annotations

from playwright.sync_api import Page


def open_form(page: Page, source: str) -> None:
    page.get_by_role("button", name="Create VM").click()
    page.get_by_label("Source", exact=True).select_option(source)

"""Presses buttons, fills in dialogs and finds rows, by the words that users see."""

from __future__ import annotations

from playwright.sync_api import Locator, Page


def press(within: Page | Locator, name: str) -> None:
    within.get_by_role("button", name=name, exact=True).click()


def submit(page: Page, verb: str, fields: dict[str, str]) -> None:
    """Fill in the fields of the topmost dialog by their labels, and press its button."""
    form = page.get_by_role("dialog").last
    for label, value in fields.items():
        field = form.get_by_label(label, exact=True)
        if field.evaluate("element => element.tagName") == "SELECT":
            field.select_option(value)
        else:
            field.fill(value)
    press(form, verb)


def row(page: Page, text: str) -> Locator:
    return page.get_by_role("row").filter(has_text=text)

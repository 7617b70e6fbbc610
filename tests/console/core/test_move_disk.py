"""Tests the dialog that moves a disk to another pool."""

from __future__ import annotations

from playwright.sync_api import expect

from tests.console.conftest import Open
from tests.console.served_world import ServedWorld


def test_disk_is_moved_after_the_dialog_has_shown_its_plan(
    cell: ServedWorld, open_page: Open
) -> None:
    page = open_page(cell, "/vms/web-2?tab=disks")
    page.get_by_role("button", name="Move root").click()
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text("Disk root moves from pool default to fast: 3.0 GiB to copy")
    dialog.get_by_label("Rate limit in MiB/s").fill("10")
    expect(dialog).to_contain_text("about 5 min at 10 MiB/s")
    dialog.get_by_role("button", name="Move", exact=True).click()
    expect(dialog).to_be_hidden()

    page.get_by_role("button", name="Move root").click()
    expect(dialog).to_contain_text("moves one of its disks: wait for it to finish, or cancel it")

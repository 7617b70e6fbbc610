"""Tests that the dialogs for restores and clones say what selects the copy, and edit its labels."""

from __future__ import annotations

from playwright.sync_api import expect

from shared.model import DEFAULT_TENANT, Vm
from tests.console.conftest import Open
from tests.console.served_world import ServedWorld

SELECTED = "Backup plan shop selects the new VM"


def test_restored_copy_stays_stopped_and_gets_the_edited_labels(
    cell: ServedWorld, open_page: Open
) -> None:
    page = open_page(cell, "/vms/web-1?tab=backups")
    page.get_by_role("button", name="Restore web-1 as of").first.click()
    dialog = page.get_by_role("dialog")
    expect(dialog.get_by_label("Start the VM")).not_to_be_checked()
    expect(dialog).to_contain_text("host name, keys and passwords")
    expect(dialog).to_contain_text(SELECTED)

    dialog.get_by_label("Labels").fill("tier=test copy=yes")
    expect(dialog).not_to_contain_text(SELECTED)
    expect(dialog).to_contain_text("--label copy=yes --remove-label role --stopped")
    with page.expect_request(lambda request: request.url.endswith("/restore")) as sent:
        dialog.get_by_role("button", name="Restore", exact=True).click()

    expect(dialog).to_be_hidden()
    assert sent.value.post_data_json["start"] is False
    copy = cell.call(cell.world.state.named, Vm, "web-1-restored", DEFAULT_TENANT)
    assert copy.labels == {"tier": "test", "copy": "yes"}


def test_clone_gets_the_edited_labels(cell: ServedWorld, open_page: Open) -> None:
    page = open_page(cell, "/vms/web-2")
    page.get_by_role("button", name="More actions").click()
    page.get_by_role("menuitem", name="Clone").click()
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text(SELECTED)

    dialog.get_by_label("Labels").fill("")
    dialog.get_by_role("button", name="Clone", exact=True).click()

    expect(dialog).to_be_hidden()
    assert cell.call(cell.world.state.named, Vm, "web-2-clone", DEFAULT_TENANT).labels == {}

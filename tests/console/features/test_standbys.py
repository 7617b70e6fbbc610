"""Tests standbys in the console: their page, the copies of a VM, and the loss of its node."""

from __future__ import annotations

from functools import partial

from playwright.sync_api import expect

from shared.journals.standby_starts import StandbyJournal
from tests.console.conftest import Open
from tests.console.served_world import ServedWorld
from tests.worlds.features.standby_copies import salvage, silence, vm_named


def test_standby_is_made_changed_and_deleted(
    cell: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    expected.append("422 for POST")
    page = open_page(cell, "/standbys")
    vms = page.get_by_role("region", name="Replicated VMs").get_by_role("row")
    expect(vms.nth(1)).to_contain_text("db-5Overdue")

    page.get_by_role("button", name="Add replication job").click()
    form = page.get_by_role("dialog")
    form.get_by_label("Name").fill("mail")
    form.get_by_label("VM labels").fill("role=mail")
    form.get_by_label("Target node").select_option("n2")
    form.get_by_label("Copies to keep").fill("0")
    form.get_by_role("button", name="Add", exact=True).click()
    expect(form.locator(".wrong")).to_contain_text("Copies to keep")
    form.get_by_label("Copies to keep").fill("2")
    form.get_by_role("button", name="Add", exact=True).click()
    row = page.get_by_role("region", name="Replication jobs").get_by_role("row", name="mail")
    expect(row).to_contain_text("every 5 min, keeps 2n2Manual failover")
    expect(vms.filter(has_text="mail-1")).to_contain_text("Initial sync")

    page.get_by_role("button", name="Actions for mail").click()
    page.get_by_role("menuitem", name="Edit…").click()
    form.get_by_label("Target node").select_option("")
    form.get_by_label("On node failure").select_option("restart")
    form.get_by_role("button", name="Save").click()
    expect(row).to_contain_text("any nodeAutomatic failover")
    page.get_by_role("button", name="Actions for mail").click()
    page.get_by_role("menuitem", name="Delete…").click()
    form.get_by_role("button", name="Delete").click()
    expect(row).to_have_count(0)


def test_vm_starts_from_a_chosen_copy_after_its_node_is_confirmed_off(
    cell: ServedWorld, open_page: Open
) -> None:
    cell.call(silence, cell.world, "n1")
    page = open_page(cell, "/nodes/n1")
    page.get_by_role("button", name="Confirm that n1 is off").click()
    dialog = page.get_by_role("dialog")
    expect(dialog.get_by_role("row", name="db-4")).to_contain_text("waits2 min")
    dialog.get_by_label("Type n1 to confirm").fill("n1")
    dialog.get_by_role("button", name="Confirm power-off").click()
    expect(dialog).to_have_count(0)

    page.goto(f"{cell.url}/vms/db-4")
    page.get_by_role("link", name="Show standby copies").click()
    page.get_by_role("button", name="Start from copy of").last.click()
    expect(dialog).to_contain_text("Data written in the 7 min after")
    dialog.get_by_role("button", name="Start from copy").click()
    expect(page.get_by_text("Starting from a standby copy")).to_be_visible()
    sagas = [each.record.saga for each in cell.world.state.operations.values()]
    assert [each.copy for each in sagas if isinstance(each, StandbyJournal)] == ["copy-420"]

    cell.call(partial(salvage, cell.world, "db-4", "n1", waits=True))
    expect(page.get_by_text("(4 min) is missing")).to_be_visible()
    page.get_by_role("link", name="db-4-root-old").click()
    expect(page.get_by_text("salvaged from db-4; its node is offline")).to_be_visible()


def test_pages_say_that_the_node_of_the_copies_cannot_start_the_vm(
    cell: ServedWorld, open_page: Open
) -> None:
    series = cell.world.state.standby_series_of(vm_named(cell.world, "db-4").id)
    node = cell.world.state.nodes[series[0].node].record.name
    cell.call(silence, cell.world, node)
    page = open_page(cell, "/vms/db-4?tab=standby")
    expect(page.get_by_text("Cannot start", exact=True)).to_be_visible()
    expect(page.get_by_text(f"The VM waits for n1: {node} cannot start it")).to_be_visible()

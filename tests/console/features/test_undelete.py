"""Tests deletions in the console: what they keep, Undo, and the list of deleted VMs."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import pytest
from playwright.sync_api import expect

from controlplane.commands.transaction import Author
from shared.model import DEFAULT_TENANT, Vm
from shared.records.deleted import Deleted
from shared.records.identity import Role
from tests.console.accessibility import barriers
from tests.console.conftest import Open
from tests.console.forms import press, row, submit
from tests.console.served_world import ServedWorld, furnished
from tests.worlds.api.deleted import deleted_vm, report_removal, running_vm, used_volume
from tests.worlds.api.world import World


def fill(world: World) -> None:
    world.join("n1")
    deleted_vm(world, by=Author("expiry", cause="the VM expired"))
    deleted_vm(world, "old")
    running_vm(world), running_vm(world, "db"), used_volume(world)


@pytest.fixture
def served(certificate: Path) -> Iterator[ServedWorld]:
    with furnished(certificate, fill) as served:
        yield served


def test_deletion_says_what_is_kept_and_is_undone(served: ServedWorld, open_page: Open) -> None:
    state, page = served.world.state, open_page(served, "/vms")
    ids = list(state.vms)
    for name in ("web-1", "db"):
        row(page, name).get_by_role("checkbox").check()
    press(page, "Delete…")
    expect(page.get_by_role("dialog")).to_contain_text("2 VMs can be undeleted for up to 3 d")
    submit(page, "Delete", {"Type the count, 2, to confirm": "2"})

    press(page, "Undo")  # It waits for the node.
    for vm_id in ids:
        served.call(report_removal, served.world, vm_id)

    expect(page.get_by_text("Undeleted 2 VMs, stopped.")).to_be_visible()
    assert [served.call(state.find, Vm, vm_id).deleting for vm_id in ids] == [False, False]
    page.goto(page.url.replace("/vms", "/storage?tab=volume&").partition("&")[0])
    press(page, "Actions for orders")
    page.get_by_role("menuitem", name="Delete").click()
    expect(page.get_by_role("dialog")).to_contain_text("It can be undeleted")
    submit(page, "Delete", {})
    press(page, "Undo")
    expect(page.get_by_text("Undeleted orders.")).to_be_visible()
    expect(row(page, "orders")).to_be_visible()


def test_deleted_vm_is_undeleted_under_a_free_name_or_purged(
    served: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    expected += ("409 for POST", "422 for POST")
    page = open_page(served, "/vms")
    page.get_by_role("link", name="Undelete").click()
    expect(row(page, "web-1")).to_contain_text("the VM expired")
    assert barriers(page) == {}
    page.get_by_role("main").get_by_role("link", name="VMs").click()

    press(row(page, "web-1"), "Undelete…")
    submit(page, "Undelete", {})
    expect(page.get_by_role("dialog").get_by_role("alert")).to_contain_text("web-1")
    submit(page, "Undelete", {"Name": "web-0", "Shut down at": "2001-01-31T18:00"})
    expect(page.get_by_label("Shut down at")).to_have_attribute("aria-invalid", "true")
    until = served.world.clock.now() + timedelta(days=30)
    submit(page, "Undelete", {"Shut down at": f"{until:%Y-%m-%dT%H:%M}"})
    expect(page.get_by_text("Undeleted web-0, stopped.")).to_be_visible()
    (back,) = (vm.record for vm in served.world.state.vms.values() if vm.record.name == "web-0")
    assert abs(back.expiry.until - until) < timedelta(days=1)
    press(row(page, "old"), "Purge…")
    expect(page.get_by_role("dialog")).to_contain_text("for good")
    submit(page, "Purge", {})

    expect(page.get_by_text("There are no deleted VMs")).to_be_visible()
    assert [stored.record.purge for stored in served.world.state.all_of(Deleted)] == ["request"]


def test_operator_may_undelete_but_not_purge(served: ServedWorld, open_page: Open) -> None:
    cookie = served.user_cookie("eve", Role.OPERATOR, DEFAULT_TENANT)
    deleted = row(open_page(served, "/deleted", cookie=cookie), "old")

    expect(deleted.get_by_role("button", name="Undelete…")).to_be_enabled()
    expect(deleted.get_by_role("button", name="Purge…")).to_be_disabled()

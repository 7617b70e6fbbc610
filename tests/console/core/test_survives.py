"""Tests that an open page is right again within seconds, without a reload, whatever happened."""

from __future__ import annotations

import json
from typing import Any

from msgspec.structs import replace
from playwright.sync_api import Page, Route, expect

from controlplane.commands.vm.vm_patch import ChangeVm, VmPatch
from controlplane.commands.vm.vms import DeleteVm
from shared.errors import NoLeader
from tests.console.browser import settle
from tests.console.conftest import Open
from tests.console.served_world import ServedWorld
from tests.worlds.api.world import SYSTEM
from tests.worlds.console.survives import vm_named

# Time from the moment that the cell answers again.
RIGHT_AGAIN_MS = 3000
ROWS = ".grid-body"


def rename(cell: ServedWorld, old: str, new: str) -> None:
    vm_id = vm_named(cell, old)
    cell.apply(ChangeVm(vm_id=vm_id, patch=VmPatch(name=new), by=SYSTEM))


def listed(page: Page) -> str:
    """Return what the list shows, from its first row on."""
    return str(page.locator(ROWS).inner_text())


def open_loaded_list(cell: ServedWorld, open_page: Open) -> Page:
    """A polled column whose first read fails stays unknown until the next poll, 15 s later."""
    page = open_page(cell, "/vms")
    first = page.get_by_role("row").filter(has_text="build-1").first
    expect(first).to_contain_text("%")
    expect(first).not_to_contain_text("unknown")
    return page


def equals_a_fresh_list(cell: ServedWorld, open_page: Open, page: Page) -> None:
    settle(page)
    fresh = open_page(cell, "/vms")
    # A new page draws more rows than are in sight until it has measured its height.
    expect(fresh.locator(ROWS)).to_have_text(listed(page), use_inner_text=True)


def test_changes_arrive_by_themselves(cell: ServedWorld, open_page: Open) -> None:
    page = open_page(cell, "/vms")
    expect(page.get_by_text("build-1", exact=True)).to_be_visible()

    rename(cell, "build-1", "builder")
    cell.apply(DeleteVm(vm_id=vm_named(cell, "spare-1"), by=SYSTEM))

    expect(page.get_by_text("builder", exact=True)).to_be_visible(timeout=RIGHT_AGAIN_MS)
    equals_a_fresh_list(cell, open_page, page)


def test_page_is_updated_after_its_replica_restarted(cell: ServedWorld, open_page: Open) -> None:
    page = open_loaded_list(cell, open_page)

    cell.stop()
    page.wait_for_timeout(1500)
    rename(cell, "build-1", "builder")
    expect(page.get_by_text("build-1", exact=True)).to_be_visible()
    cell.start()

    expect(page.get_by_text("builder", exact=True)).to_be_visible(timeout=RIGHT_AGAIN_MS)
    expect(page.locator("header.top")).to_contain_text("live")
    equals_a_fresh_list(cell, open_page, page)


def test_page_is_updated_after_the_cluster_was_restored(cell: ServedWorld, open_page: Open) -> None:
    """The stream cannot go on from where it was, and says so with ``resync``."""
    page = open_loaded_list(cell, open_page)

    cell.stop()
    cluster = cell.world.state.cluster()
    assert cluster is not None
    restored = replace(cluster, epoch=cluster.epoch + 1)
    cell.call(cell.world.state.put, restored, cell.world.state.revision)
    rename(cell, "build-1", "builder")
    cell.start()

    expect(page.get_by_text("builder", exact=True)).to_be_visible(timeout=RIGHT_AGAIN_MS)
    equals_a_fresh_list(cell, open_page, page)


def test_list_is_loaded_again_after_its_cursor_expired(
    cell: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    refusals = []

    def refuse_once(route: Route) -> None:
        if refusals:
            route.fallback()
            return
        refusals.append(route.request.url)
        problem: dict[str, Any] = {"status": 410, "code": "cursor_expired", "title": "Expired"}
        route.fulfill(status=410, content_type="application/json", body=json.dumps(problem))

    expected.append("410 for GET")
    page = open_page(cell, "/nodes")
    page.route("**/api/v1/vms?*", refuse_once)
    page.locator("nav a[href='/vms']").click()

    expect(page.get_by_text("build-1", exact=True)).to_be_visible(timeout=RIGHT_AGAIN_MS)
    assert len(refusals) == 1


def test_a_change_waits_for_a_leader(
    cell: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    """It is sent again under its key, so it happens once."""
    expected.append("503 for POST")
    page = open_page(cell, "/vms")
    vm_id = vm_named(cell, "build-1")
    page.locator(f"[data-id='{vm_id}'] [data-column=phase]").click()

    cell.refusal = NoLeader("the replicas are electing a leader")
    page.get_by_role("button", name="Shut down").click()
    expect(page.locator("main")).to_contain_text("electing a leader")
    cell.refusal = None

    expect(page.locator("main")).not_to_contain_text("electing a leader", timeout=RIGHT_AGAIN_MS)
    assert cell.world.state.vms[vm_id].record.request_number == 1


def test_page_asks_for_a_login_after_the_session_ended_and_returns(
    cell: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    expected.append("401 for GET")
    page = open_page(cell, "/vms?q=build")
    expect(page.get_by_text("build-1", exact=True)).to_be_visible()
    page.keyboard.press("?")
    expect(page.get_by_role("dialog")).to_be_visible()

    cell.end_sessions()

    page.get_by_role("button", name="Log in with a token").click(timeout=10_000)
    page.get_by_label("Token").fill(cell.world.token)
    page.keyboard.press("Enter")
    expect(page.get_by_text("build-1", exact=True)).to_be_visible(timeout=RIGHT_AGAIN_MS)
    assert page.url.endswith("/vms?q=build")


def test_back_closes_a_dialog_with_its_page(cell: ServedWorld, open_page: Open) -> None:
    page = open_page(cell, "/nodes")
    page.locator("nav").get_by_text("VMs").click()
    page.get_by_role("button", name="Create VM").click()
    expect(page.get_by_role("dialog")).to_be_visible()

    page.go_back()

    expect(page.get_by_role("heading", name="Nodes")).to_be_visible()
    expect(page.get_by_role("dialog")).to_have_count(0)


def test_a_second_tab_is_live_at_once(cell: ServedWorld, open_page: Open) -> None:
    """It hears the stream from the first, and says so."""
    first = open_page(cell, "/vms")
    expect(first.locator(".live")).to_have_text("live")

    second = first.context.new_page()
    second.goto(f"{cell.url}/nodes")

    expect(second.locator(".live")).to_have_text("live")


def test_page_is_loaded_again_after_a_module_was_missing(
    cell: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    expected.append("404 for GET")
    page = open_page(cell, "/login")
    broken = "**/app/core/store.js"
    page.context.route(broken, lambda route: route.fulfill(status=404))
    page.goto(cell.url + "/vms")
    expect(page.get_by_role("alert")).to_contain_text("failed to load")

    page.context.unroute(broken)
    expect(page.get_by_role("heading", name="VMs")).to_be_visible()


def test_module_is_requested_again_after_its_connection_broke(
    cell: ServedWorld, open_page: Open
) -> None:
    """Browsers then drop their requests, and never ask for a module again by themselves."""
    page = open_page(cell, "/nodes")
    expect(page.get_by_role("heading", name="Nodes")).to_be_visible()
    asked: list[str] = []

    def drop_the_first(route: Route) -> None:
        asked.append(route.request.url)
        if len(asked) == 1:
            route.abort("connectionreset")
        else:
            route.continue_()

    page.context.route("**/app/pages/vms.js", drop_the_first)
    page.get_by_role("link", name="VMs", exact=False).first.click()

    expect(page.get_by_role("heading", name="VMs")).to_be_visible()
    assert len(asked) == 2

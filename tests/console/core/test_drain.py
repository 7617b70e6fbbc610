"""Tests moving VMs and emptying nodes, in a cell where they really move."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from typing import Any

import httpx
import pytest
from playwright.sync_api import Page, expect

from tests.console.accessibility import barriers
from tests.console.conftest import Open
from tests.console.simulated_site import SPEC, SimulatedSite, simulated_site

STARTS_S = 20.0
MOVES_MS = 20_000
APART = {"anti_affinity": [{"group": "apart"}]}
BUSY = {"auto_converge": True, "max_downtime_ms": 5000}


@pytest.fixture(scope="module")
def site() -> Iterator[SimulatedSite]:
    """Run three nodes: each has VMs that move, and one that no other node can take."""
    with simulated_site() as site, site.client() as client:
        for number in range(1, 4):
            body = {"name": f"apart-{number}", "spec": {**SPEC, "placement": APART}}
            client.post("/vms", json=body).raise_for_status()
        end = time.monotonic() + STARTS_S
        while {vm["phase"] for vm in rows(client, "vms")} != {"Running"}:
            assert time.monotonic() < end, "the VMs of the simulated cell do not start"
            time.sleep(0.1)
        yield site


def rows(client: httpx.Client, kind: str) -> list[dict[str, Any]]:
    items: list[dict[str, Any]] = client.get(f"/{kind}?view=row").json()["items"]
    return items


def open_at(site: SimulatedSite, open_page: Open, path: str) -> Page:
    return open_page(site, path, cookie=site.admin_cookie(), ignore_https_errors=True)


def choose_busy_options(page: Page) -> None:
    page.get_by_text("Options for busy guests").click()
    page.get_by_label("Auto-converge").check()
    page.get_by_label("Maximum downtime in ms").fill("5000")


def test_a_vm_moves_by_three_clicks(site: SimulatedSite, open_page: Open) -> None:
    page = open_at(site, open_page, "/vms")
    row = page.locator(".grid-row", has=page.get_by_role("link", name="web-1", exact=True))
    before = row.locator("[data-column=node]").inner_text()

    row.locator("[data-column=memory]").click()
    page.keyboard.press("m")
    expect(page.get_by_role("radio", checked=True)).to_have_count(1)
    assert barriers(page) == {}
    choose_busy_options(page)
    with page.expect_request(re.compile("/actions/migrate$")) as sent:
        page.get_by_role("button", name="Migrate to n").click()
    assert sent.value.post_data_json == BUSY

    expect(page.get_by_role("dialog")).to_have_count(0)
    expect(row.locator("[data-column=node]")).not_to_contain_text(before, timeout=MOVES_MS)
    expect(row).to_contain_text("Running")


def test_stopped_vm_moves_with_its_local_disk(site: SimulatedSite, open_page: Open) -> None:
    with site.client() as client:
        client.post("/vms/web-1/actions/stop").raise_for_status()
        page = open_at(site, open_page, "/vms")
        row = page.locator(".grid-row", has=page.get_by_role("link", name="web-1", exact=True))
        expect(row).to_contain_text("Stopped", timeout=MOVES_MS)
        before = row.locator("[data-column=node]").inner_text()

        row.locator("[data-column=memory]").click()
        page.keyboard.press("m")
        expect(page.get_by_role("dialog")).to_contain_text("GiB of its files are copied")
        page.get_by_role("button", name="Migrate to n").click()

        expect(row.locator("[data-column=node]")).not_to_contain_text(before, timeout=MOVES_MS)
        client.post("/vms/web-1/actions/start").raise_for_status()
    expect(row).to_contain_text("Running", timeout=MOVES_MS)


def test_a_node_is_emptied_but_for_one_vm(site: SimulatedSite, open_page: Open) -> None:
    page = open_at(site, open_page, "/nodes/n2")
    page.get_by_role("button", name="Drain").click()
    dialog = page.get_by_role("dialog", name="Drain n2")
    stays = dialog.locator(".staying")

    expect(stays).to_contain_text(re.compile(r"apart-\d"))
    stays.get_by_role("button", name="Show nodes").click()
    expect(stays.locator(".candidates li")).to_have_count(2)
    assert barriers(page) == {}
    stays.get_by_role("button", name="Skip").click()
    expect(dialog).to_contain_text("1 skipped")
    dialog.get_by_label("Reason").fill("new memory")
    dialog.get_by_role("button", name=re.compile(r"Drain \d VM")).click()

    verdict = dialog.get_by_text("Do not power off n2: 1 VM is still running.")
    expect(verdict).to_be_visible(timeout=MOVES_MS)
    assert barriers(page) == {}
    dialog.get_by_role("button", name="Plan again").click()
    dialog.get_by_role("button", name="Shut down").click()
    expect(dialog.get_by_role("button", name="Shut down")).to_have_count(0, timeout=MOVES_MS)
    expect(dialog.get_by_label("Reason")).to_have_value("new memory")
    dialog.get_by_role("button", name="Drain", exact=True).click()
    safe = dialog.get_by_text("No VMs are running on n2: it is safe to power off.")
    expect(safe).to_be_visible(timeout=MOVES_MS)

    dialog.get_by_role("button", name="uncordon").click()
    expect(dialog).to_contain_text("it is no longer cordoned")


def test_a_drain_goes_on_without_its_dialog(site: SimulatedSite, open_page: Open) -> None:
    page = open_at(site, open_page, "/nodes/n1")
    page.get_by_role("button", name="Drain").click()
    choose_busy_options(page)
    with page.expect_request(re.compile("/actions/drain$")) as sent:
        page.get_by_role("button", name=re.compile(r"Drain \d VM")).click()
    assert sent.value.post_data_json == {"reason": "", "skip": [], **BUSY}
    page.get_by_text("The drain continues").wait_for()
    page.keyboard.press("Escape")

    page.get_by_role("link", name="Activity").first.click()
    drain = page.locator(".operation", has_text="Drain n1")
    expect(drain).to_contain_text("Done", timeout=MOVES_MS)
    failed = page.locator(".operation", has_text="Drain n2").first
    expect(failed).to_contain_text("drain_incomplete")
    expect(failed).to_contain_text("Fix: Fix the reported problems, then drain again.")
    with site.client() as client:
        (node,) = [each for each in rows(client, "nodes") if each["name"] == "n1"]
    assert (node["cordoned"], node["allocated"]["vms"]) == (True, 0)


def test_a_drained_node_names_what_still_runs_there(site: SimulatedSite, open_page: Open) -> None:
    with site.client() as client:
        client.headers["Prefer"] = "wait=30"
        for path, order in (
            ("nodes/n1/actions/uncordon", {}),
            ("vms/web-1/actions/migrate", {"destination": "n1"}),
            ("vms/web-1/actions/release", {}),
        ):
            client.post(f"/{path}", json=order).raise_for_status()
        end = time.monotonic() + STARTS_S
        while not (domains := client.get("/nodes/n1").json()["foreign_domains"]):
            assert time.monotonic() < end, "the node does not report the released domain"
            time.sleep(0.1)
    page = open_at(site, open_page, "/nodes/n1")
    page.get_by_role("button", name="Drain").click()
    dialog = page.get_by_role("dialog", name="Drain n1")
    dialog.get_by_role("button", name=re.compile("^Drain")).click()

    verdict = dialog.get_by_text("Do not power off n1 yet")
    expect(verdict).to_be_visible(timeout=MOVES_MS)
    expect(dialog).to_contain_text(f"these domains: {domains[0]}.")
    assert barriers(page) == {}

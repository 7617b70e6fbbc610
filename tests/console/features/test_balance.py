"""Tests the page Balance, in a cell where VMs really move."""

from __future__ import annotations

import re
import time
from collections import Counter
from collections.abc import Iterator

import pytest
from playwright.sync_api import Page, expect

from shared.records.identity import Role
from tests.console.accessibility import barriers
from tests.console.conftest import Open
from tests.console.served_world import ServedWorld
from tests.console.simulated_site import SPEC, SimulatedSite, simulated_site

STARTS_S = 30.0
MOVES_MS = 60_000
LARGE = {**SPEC, "memory_mib": 2048}
LARGE_VMS = 6


@pytest.fixture
def site() -> Iterator[SimulatedSite]:
    """Run three nodes, of which the first has all large VMs. Each VM has a local disk."""
    with simulated_site() as site, site.client() as client:
        _await_running(site)
        for name in ("n2", "n3"):
            client.post(f"/nodes/{name}/actions/cordon", json={}).raise_for_status()
        for number in range(LARGE_VMS):
            client.post("/vms", json={"name": f"large-{number}", "spec": LARGE}).raise_for_status()
        _await_running(site)
        for name in ("n2", "n3"):
            client.post(f"/nodes/{name}/actions/uncordon", json={}).raise_for_status()
        yield site


def _await_running(site: SimulatedSite) -> None:
    end = time.monotonic() + STARTS_S
    with site.client() as client:
        while {vm["phase"] for vm in client.get("/vms?view=row").json()["items"]} != {"Running"}:
            assert time.monotonic() < end, "the VMs of the simulated cell do not start"
            time.sleep(0.1)


def large_vms_by_node(site: SimulatedSite) -> list[int]:
    with site.client() as client:
        vms = client.get("/vms?view=row").json()["items"]
    return sorted(Counter(vm["node"] for vm in vms if vm["name"].startswith("large")).values())


def open_at(site: SimulatedSite, open_page: Open, path: str) -> Page:
    return open_page(site, path, cookie=site.admin_cookie(), ignore_https_errors=True)


def test_plan_says_what_keeps_vms_and_its_run_evens_them_out(
    site: SimulatedSite, open_page: Open
) -> None:
    page = open_at(site, open_page, "/balance")
    expect(page.get_by_text("No migrations are planned.")).to_be_visible()
    expect(page.get_by_role("region", name="VMs that stay")).to_contain_text("ocal disks")
    expect(page.get_by_role("button", name="Migrate VMs")).to_be_disabled()

    with page.expect_request(lambda request: "use_spare_capacity" in (request.post_data or "")):
        page.get_by_label("Use spare capacity").check()
    page.get_by_label("Include VMs with local disks").check()
    expect(page.get_by_role("region", name="Planned migrations")).to_contain_text("n1 → n2")
    expect(page.get_by_role("meter", name="Memory of n1 afterwards")).to_be_visible()
    page.get_by_role("button", name=re.compile(r"Migrate \d+ VMs")).click()

    expect(page.locator(".balance-run")).to_contain_text("Balancing load", timeout=MOVES_MS)
    expect(page.get_by_text("No migrations are planned.")).to_be_visible()
    assert large_vms_by_node(site) == [2, 2, 2]
    page.goto(f"{site.url}/activity?tab=events")
    expect(page.get_by_text(re.compile(r"was rebalanced: \d+ migrated, 0 skipped"))).to_be_visible()


@pytest.mark.long
def test_cancelled_run_drops_the_moves_that_wait(site: SimulatedSite, open_page: Open) -> None:
    page = open_at(site, open_page, "/balance?copy-disks=1")
    page.get_by_role("button", name=re.compile(r"Migrate \d+ VMs")).click()
    expect(page.get_by_role("region", name="Migrations of")).to_contain_text("Waiting")

    page.get_by_role("button", name="Cancel").click()

    expect(page.locator(".balance-run summary")).to_contain_text("Cancelled", timeout=MOVES_MS)
    expect(page.locator(".balance-run")).to_contain_text("Skipped")
    expect(page.get_by_role("region", name="Planned migrations")).to_be_visible()
    assert barriers(page) == {}


@pytest.mark.long
def test_unknown_vm_is_named_and_nothing_can_be_started(
    sights: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    expected.append("404 for POST")
    page = open_page(sights, "/balance")

    page.get_by_label("Only free capacity for").fill("missing")

    expect(page.get_by_role("alert")).to_contain_text("missing")
    expect(page.get_by_role("button", name="Migrate VMs")).to_be_disabled()


@pytest.mark.long
def test_viewer_sees_the_plan_and_cannot_start_it(cell: ServedWorld, open_page: Open) -> None:
    page = open_page(cell, "/balance", cookie=cell.user_cookie("eve", Role.VIEWER))

    expect(page.get_by_role("region", name="Nodes before and after")).to_contain_text("n1")
    start = page.get_by_role("button", name=re.compile("^Migrate"))
    expect(start).to_have_attribute("title", re.compile("nodes:write"))

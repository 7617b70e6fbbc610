"""Tests the dialog that reverts a VM to a snapshot, with simulated nodes."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from playwright.sync_api import expect

from tests.console.accessibility import barriers
from tests.console.conftest import Open
from tests.console.simulated_site import SPEC, SimulatedSite, simulated_site
from tests.lab.link import wait_until


@pytest.fixture(scope="module")
def site() -> Iterator[SimulatedSite]:
    with simulated_site() as running:
        with running.client() as client:
            client.headers["Prefer"] = "wait=60"
            client.post("/vms", json={"name": "db", "spec": SPEC}, timeout=70).raise_for_status()
            client.post("/vms/db/snapshots", json={"name": "then"}, timeout=70).raise_for_status()
        yield running


def test_running_vm_is_reverted_and_restarted(site: SimulatedSite, open_page: Open) -> None:
    def has_succeeded() -> bool:
        with site.client() as client:
            operations = client.get("/operations").json()["items"]
        return ("vm.revert_restart", "succeeded") in {(o["kind"], o["state"]) for o in operations}

    page = open_page(site, "/vms/db?tab=snapshots", ignore_https_errors=True)
    page.get_by_role("button", name="Revert to then").click()
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text("The VM is powered off, reverted and started again.")
    assert barriers(page) == {}
    dialog.get_by_role("button", name="Power off and revert").click()
    expect(dialog).to_be_hidden()
    wait_until(has_succeeded, "the revert to succeed", limit_s=60)


def test_guest_is_saved_with_its_memory(site: SimulatedSite, open_page: Open) -> None:
    def is_saved() -> bool:
        with site.client() as client:
            return any(s["memory_mib"] for s in client.get("/vms/db/snapshots").json()["items"])

    page = open_page(site, "/vms/db?tab=snapshots", ignore_https_errors=True)
    page.get_by_role("button", name="Take snapshot").first.click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Name").fill("running")
    dialog.get_by_label("Include memory").check()
    assert barriers(page) == {}
    dialog.get_by_role("button", name="Create").click()
    wait_until(is_saved, "the memory to be saved", limit_s=60)
    page.get_by_role("button", name="Revert to running").click()
    expect(dialog.get_by_label("Resume from the saved memory")).to_be_checked()

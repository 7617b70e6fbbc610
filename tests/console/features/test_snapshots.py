"""Tests the dialog that reverts a VM to a snapshot, with simulated nodes."""

from __future__ import annotations

from playwright.sync_api import expect

from tests.console.accessibility import barriers
from tests.console.conftest import Open
from tests.console.simulated_site import SPEC, simulated_site
from tests.lab.link import wait_until


def test_running_vm_is_reverted_and_restarted(open_page: Open) -> None:
    with simulated_site() as site, site.client() as client:
        for path, body in (("", {"name": "db", "spec": SPEC}), ("/db/snapshots", {"name": "then"})):
            done = client.post(f"/vms{path}", json=body, headers={"Prefer": "wait=30"}, timeout=40)
            assert done.json()["state"] == "succeeded"

        def has_succeeded() -> bool:
            operations = client.get("/operations").json()["items"]
            return ("vm.revert_restart", "succeeded") in {
                (o["kind"], o["state"]) for o in operations
            }

        page = open_page(site, "/vms/db?tab=snapshots", ignore_https_errors=True)
        page.get_by_role("button", name="Revert to then").click()
        dialog = page.get_by_role("dialog")
        expect(dialog).to_contain_text("The VM is powered off, reverted and started again.")
        assert barriers(page) == []
        dialog.get_by_role("button", name="Power off and revert").click()
        expect(dialog).to_be_hidden()
        wait_until(has_succeeded, "the revert to succeed", limit_s=60)
        page.close()

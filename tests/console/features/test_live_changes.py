"""Tests changes of running VMs in the console: size, NICs, links and limits."""

from __future__ import annotations

from functools import partial

from msgspec.structs import replace
from playwright.sync_api import Locator, Page, expect

from controlplane.commands.transaction import Author
from controlplane.commands.vm.nics import RemoveNic
from shared.derived.start_order import START_ALLOWED
from shared.model import Condition, Vm
from shared.records.volumes import Volume
from tests.console.conftest import Open
from tests.console.forms import press, row, submit
from tests.console.served_world import ServedWorld
from tests.console.simulated_site import SPEC, simulated_site
from tests.worlds.console.survives import vm_named


def fact(page: Page, name: str) -> Locator:
    return page.locator(f"dt:text-is('{name}') + dd")


def test_running_guest_grows_and_has_a_nic_added_limited_disconnected_and_removed(
    open_page: Open, expected: list[str]
) -> None:
    expected.append("409 for GET")  # The guest agent does not answer at once.
    with simulated_site() as site, site.client() as client:
        boot = {"kernel": "tiny-kernel", "initrd": "tiny-initrd", "cmdline": "nova.agent"}
        spec = {**SPEC, "boot": boot, "memory_mib": 256, "max_vcpus": 2, "max_memory_mib": 1024}
        lan = {"name": "lan", "bridge": "br0", "subnet": "10.0.4.0/24"}
        client.post("/networks", json=lan).raise_for_status()
        client.post("/vms", json={"name": "db", "spec": spec}).raise_for_status()
        page = open_page(site, "/vms/db", ignore_https_errors=True)
        expect(page.locator(".page-head")).to_contain_text("Running")
        press(page, "Edit")
        page.get_by_text("Growth and CPU limit").click()
        submit(page, "Save", {"vCPUs": "2", "Memory in GiB": "0.5", "CPU limit": "1.5"})
        expect(page.get_by_role("status").filter(has_text="The VM was changed")).to_contain_text(
            "uses all 512 MiB of memory"
        )
        expect(fact(page, "CPU limit")).to_have_text("1.5 of 2 vCPU")

        page.get_by_role("link", name="Network", exact=True).click()
        press(page, "Add NIC")
        submit(page, "Add", {"Network": "lan"})
        press(page, "Limit the NIC in lan")
        submit(page, "Save", {"Mbit per second": "100"})
        expect(row(page, "lan")).to_contain_text("Upat most 100 Mbit/s")
        press(page, "Virtual IPs of the NIC in lan")
        submit(page, "Save", {"Virtual IPs": "10.0.4.150"})
        expect(row(page, "lan")).to_contain_text("virtual IP 10.0.4.150")
        press(page, "Disconnect the NIC in lan")
        submit(page, "Disconnect", {})
        expect(row(page, "lan")).to_contain_text("Downat most 100 Mbit/s")
        press(page, "Connect the NIC in lan")
        expect(row(page, "lan")).to_contain_text("Up")
        press(page, "Remove the NIC in lan")
        submit(page, "Remove", {})
        expect(page.get_by_text("This VM has no network interfaces.")).to_be_visible()
        assert client.get("/operations?state=failed").json()["items"] == []
        page.goto("about:blank")


def test_refusal_to_shrink_a_running_vm_offers_the_next_start(
    cell: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    expected.append("409 for PATCH")
    page = open_page(cell, "/vms/build-2")
    press(page, "Edit")
    page.get_by_text("Growth and CPU limit").click()
    page.get_by_text("High availability (HA)").click()
    fields = {"Memory in GiB": "1", "Maximum memory in GiB": "4.5", "Start delay in seconds": "30"}
    submit(page, "Save", fields)
    expect(page.get_by_role("alert")).to_contain_text("nothing is removed from a running guest")

    press(page, "Resize at next start")

    expect(fact(page, "Pending size")).to_contain_text("1 vCPU · 1 GiB at the next start")
    expect(fact(page, "Maximum size")).to_have_text(
        "8 vCPU · 8 GiB; 8 vCPU · 4.5 GiB from the next start"
    )
    expect(fact(page, "Start delay")).to_have_text("VMs below priority 900 wait up to 30 s")


def test_disconnected_vm_is_found_in_the_list_and_shows_a_leaving_nic(
    cell: ServedWorld, open_page: Open
) -> None:
    state, vm_id = cell.world.state, vm_named(cell, "build-2")
    vm = cell.call(state.find, Vm, vm_id)
    wait = Condition(type=START_ALLOWED, status=False, message="it waits", since=vm.created_at)
    waiting = replace(vm, status=replace(vm.status, conditions=(wait,)))
    cell.call(state.put, waiting, state.revision)
    page = open_page(cell, "/vms?q=link:down")
    expect(row(page, "build-2").locator(".why")).to_be_visible()
    expect(page.get_by_text("Link down")).to_be_visible()
    expect(page.locator(".list-counts")).to_contain_text("1 of 42")
    row(page, "Link down").get_by_role("link", name="build-2").click()
    expect(page.get_by_text("The NIC in office is disconnected.")).to_be_visible()
    page.get_by_role("link", name="See NICs").click()

    cell.apply(RemoveNic(vm_id=vm_id, nic="office", by=Author("bob")))

    expect(page.get_by_text("Removing a NIC")).to_be_visible()
    expect(page.get_by_text("goes when the guest releases it")).to_be_visible()
    expect(row(page, "office")).to_contain_text("Leaving")
    expect(page.get_by_role("button", name="Connect the NIC")).to_have_count(0)


def test_outdated_volume_is_attached_only_once_that_is_accepted(
    cell: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    expected.append("409 for POST")
    state = cell.world.state
    for stored in cell.call(lambda: list(state.all_of(Volume))):
        cell.call(state.put, replace(stored.record, outdated="a snapshot"), state.revision)
    page = open_page(cell, "/vms/spare-1?tab=disks")
    form = page.get_by_role("dialog")

    press(page, "Add disk")
    submit(page, "Add", {"Disk": "orders, 40 GiB in default"})
    expect(form.get_by_role("alert")).to_contain_text("may lack its newest data")
    form.get_by_label("Accept outdated data").check()
    press(form, "Add")
    expect(row(page, "volume orders")).to_be_visible()

    page.goto(f"{cell.url}/storage?tab=volume")
    row(page, "archive").get_by_role("button").last.click()
    page.get_by_role("menuitem", name="Attach to a VM").click()
    form.get_by_label("Accept outdated data").check()
    submit(page, "Attach", {"VM": "web-2"})
    expect(row(page, "archive")).to_contain_text("web-2")


def test_tenant_shares_memory_and_a_node_shows_what_ksm_saves(
    cell: ServedWorld, open_page: Open
) -> None:
    cell.call(partial(cell.world.join, "n5", ksm=True))
    page = open_page(cell, "/access?tab=tenants")
    press(row(page, "default"), "KSM")
    page.get_by_label("Share memory").check()
    submit(page, "Save", {})
    expect(row(page, "default")).to_contain_text("Shares memory")

    mergeable = [{"id": "vm-1", "name": "db", "tenant_name": "acme"}]
    ksm = {"running": True, "saved_mib": 1536, "still_mergeable": mergeable, "unchecked": []}
    page.route("**/ksm", lambda route: route.fulfill(json=ksm))
    page.goto(f"{cell.url}/nodes/n5")
    expect(page.get_by_text("KSM saves 1.5 GiB")).to_be_visible()
    expect(page.get_by_text("Mergeable without")).to_contain_text("acme/db")

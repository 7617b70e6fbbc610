"""Tests the page of imports: sources, the VMs there, and a VM's way in and back."""

from __future__ import annotations

from functools import partial

import pytest
from msgspec.structs import replace
from playwright.sync_api import Locator, Page, expect

from shared.messages.source_vms import FoundDisk, FoundVm
from shared.model import DEFAULT_TENANT
from shared.records.identity import Role, Tenant
from shared.records.imports import Runs
from standalone.simulated_source import add_vcenter
from tests.console.accessibility import barriers
from tests.console.conftest import Open
from tests.console.samples.imports import change_import, machine_of, vault_of
from tests.console.served_world import ServedWorld
from tests.console.simulated_site import prepare_imports, simulated_site


def import_of(page: Page, name: str) -> Locator:
    return page.get_by_role("list", name="Imports").get_by_role("listitem", name=name, exact=True)


def choose(page: Page, menu: str, item: str) -> None:
    page.get_by_role("button", name=f"Actions for {menu}").click()
    page.get_by_role("menuitem", name=item).click()


@pytest.mark.long
def test_vm_is_planned_copied_started_and_taken_back(open_page: Open) -> None:
    with simulated_site() as site, site.client() as client:
        prepare_imports(site)
        page = open_page(site, "/imports?source=old", ignore_https_errors=True)
        dialog, line = page.get_by_role("dialog"), import_of(page, "docs")

        page.get_by_role("button", name="Plan for wiki").click()
        plan = dialog.get_by_role("region", name="Plan")
        expect(plan).to_contain_text("Choose a network for vmbr0")
        expect(dialog.get_by_role("button", name="Copy")).to_be_disabled()
        dialog.get_by_label("Network for vmbr0").select_option("office")
        dialog.get_by_label("VM name").fill("docs")
        expect(plan.get_by_role("row", name="NIC 1")).to_contain_text("virtio-net, office")
        expect(plan).to_contain_text("qm shutdown 104")
        assert barriers(page) == {}
        dialog.get_by_role("button", name="Copy").click()
        expect(line.get_by_role("progressbar")).to_be_visible()

        line.get_by_role("button", name="Start… docs").click()
        dialog.get_by_label("Live import (start immediately)").check()
        dialog.get_by_role("button", name="start").click()
        line.get_by_role("button", name="Roll back… docs").click()
        expect(plan).to_contain_text("qm unlock 104")
        assert client.get("/vms/docs").json()["status"]["phase"] == "Running"
        dialog.get_by_role("button", name="Roll back").click()
        expect(line).to_contain_text("Rolled back")

        choose(page, "docs", "End import…")
        dialog.get_by_role("button", name="End import").click()
        expect(line).to_have_count(0)
        page.goto("about:blank")


def test_source_is_added_after_its_key_is_confirmed_and_removed(
    cell: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    expected.append("503 for POST")
    vault_of(cell.world).sources.add("libvirt://root@kvm7")
    page = open_page(cell, "/imports")
    dialog = page.get_by_role("dialog")
    page.get_by_role("button", name="Add source").click()
    dialog.get_by_label("Name").fill("kvm")
    dialog.get_by_label("URL").fill("libvirt://root@kvm8")
    dialog.get_by_role("button", name="Fetch host key").click()
    expect(dialog).to_contain_text("cannot be reached")
    dialog.get_by_label("URL").fill("libvirt://root@kvm7")
    dialog.get_by_role("button", name="Fetch host key").click()
    expect(dialog).to_contain_text("SHA256:")
    dialog.get_by_role("button", name="Trust and add").click()
    expect(dialog).to_contain_text("restrict ssh-ed25519")
    dialog.get_by_role("button", name="Continue").click()
    expect(page.get_by_text("No VMs found on this source")).to_be_visible()

    choose(page, "the source kvm", "Remove…")
    dialog.get_by_role("button", name="Remove").click()
    expect(page.get_by_role("row", name="kvm")).to_have_count(0)


def test_vcenter_is_added_with_a_password_which_can_be_replaced(cell, open_page, expected):
    expected.append("422 for GET")
    vcenter = add_vcenter(vault_of(cell.world))
    page = open_page(cell, "/imports")
    dialog = page.get_by_role("dialog")
    page.get_by_role("button", name="Add source").click()
    dialog.get_by_label("Name").fill("vc")
    dialog.get_by_label("URL").fill(vcenter.url)
    dialog.get_by_label("Password").fill(vcenter.password)
    dialog.get_by_role("button", name="Fetch host key").click()
    expect(dialog).to_contain_text("presented this certificate")
    dialog.get_by_role("button", name="Trust and add").click()
    expect(page.get_by_text("/Berlin/vm/test/ledger")).to_be_visible()

    vcenter.password = "changed"
    page.get_by_role("button", name="Refresh").click()
    page.get_by_role("button", name="Set password").click()
    dialog.get_by_label("Password").fill("changed")
    dialog.get_by_role("button", name="Save").click()
    expect(page.get_by_text("refused the password")).to_have_count(0)


def test_vms_are_listed_after_a_changed_host_key_is_confirmed(
    cell: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    expected.append("422 for GET")
    machine_of(cell.world).host_key = "ssh-ed25519 b3RoZXI="
    page = open_page(cell, "/imports?source=old")
    expect(page.get_by_text("presents a different host key")).to_be_visible()

    page.get_by_role("button", name="Check host key").click()
    page.get_by_role("button", name="Trust new key").click()

    vms = page.get_by_role("region", name="VMs on old")
    expect(vms.get_by_role("row", name="gateway")).to_contain_text("BlockedProxmox's HA")
    expect(vms.get_by_role("row", name="Office PC")).to_contain_text(
        "With limitationsLoses its sound card"
    )


def test_copy_of_all_goes_on_after_a_refusal_and_can_be_cancelled(
    cell: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    expected.append("404 for POST")
    page = open_page(cell, "/imports?source=old")
    page.get_by_role("button", name="Copy all…").click()
    dialog = page.get_by_role("dialog", name="Copy 4 VMs from old")
    del machine_of(cell.world).vms["102"]
    dialog.get_by_role("button", name="Copy").click()
    expect(dialog.get_by_text("Started")).to_have_count(3)
    expect(dialog.get_by_role("listitem").first).to_contain_text("has no VM")
    page.keyboard.press("Escape")

    wiki = import_of(page, "wiki")
    expect(wiki).to_contain_text("Queued")
    wiki.get_by_role("button", name="Cancel").click()
    expect(wiki).to_contain_text("Cancelling")


def test_plan_is_made_for_the_chosen_tenant_and_hardware(
    cell: ServedWorld, open_page: Open
) -> None:
    now = cell.world.clock.now()
    sales = Tenant(id="tenant-sales", name="sales", created_at=now, updated_at=now)
    cell.call(cell.world.state.put, sales, cell.world.state.revision)
    page = open_page(cell, "/imports?source=old")
    page.get_by_role("button", name="Plan for wiki").click()
    dialog = page.get_by_role("dialog")
    expect(dialog.get_by_label("Network for vmbr0")).to_have_value("office")
    dialog.get_by_text("Firmware and hardware").click()
    dialog.get_by_label("Disk controller").select_option("sata")
    expect(dialog.get_by_role("row", name="Disk scsi0")).to_contain_text("4 GiB, sata")

    dialog.get_by_label("Tenant").select_option("sales")
    dialog.get_by_role("button", name="Copy").click()

    expect(import_of(page, "wiki")).to_contain_text("for sales")


def test_bare_disk_gets_a_nic_and_a_further_disk(cell: ServedWorld, open_page: Open) -> None:
    disks = tuple(FoundDisk(ref=f"disk{n}", size_bytes=1) for n in range(2))
    bare = FoundVm(key="c.vhdx", name="c", kind="disk", vcpus=1, memory_mib=512, disks=disks[:1])
    machine = machine_of(cell.world)
    machine.add(bare)
    machine.add(replace(bare, key="d.vhdx", name="d"))
    page = open_page(cell, "/imports?source=old")
    page.get_by_role("button", name="Plan for c", exact=True).click()
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text("the VM has no network")
    machine.add(replace(bare, key="c.vhdx//d.vhdx", disks=disks))

    dialog.get_by_label("Additional disks").fill("d")
    dialog.get_by_label("NIC network").select_option("office")
    dialog.get_by_label("MAC address").fill("00155D010203")

    expect(dialog.get_by_role("row", name="NIC 1")).to_contain_text("office, 00:15:5d:01:02:03")
    expect(dialog.get_by_role("row", name="Disk disk1")).to_be_visible()


def test_start_waits_for_a_plan_without_faults(
    cell: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    expected.append("503 for POST")
    machine_of(cell.world).is_away = True
    page = open_page(cell, "/imports")
    page.get_by_role("button", name="Start… shop").click()
    dialog = page.get_by_role("dialog")
    start = dialog.get_by_role("button", name="start")
    expect(dialog).to_contain_text("cannot be reached")
    expect(start).to_be_disabled()

    machine_of(cell.world).is_away = False
    dialog.get_by_label("I confirm that the source VM is off").check()
    expect(dialog).to_contain_text("Its source VM is running")
    expect(start).to_be_disabled()

    dialog.get_by_label("I confirm that the source VM is off").uncheck()
    start.click()
    expect(import_of(page, "shop")).to_contain_text("Starting")


def test_imports_with_both_guests_or_none_stand_out(cell: ServedWorld, open_page: Open) -> None:
    since = cell.world.clock.now()
    cell.call(partial(change_import, cell.world, "shop", runs=Runs.NEW, old_runs_since=since))
    cell.call(partial(change_import, cell.world, "orders", runs=Runs.NEITHER, failure=""))
    machine_of(cell.world).vms["100"].stop()
    page = open_page(cell, "/")
    page.get_by_role("link", name="import shop").click()

    expect(import_of(page, "orders").get_by_role("alert")).to_contain_text("qm unlock 101")
    expect(import_of(page, "shop").get_by_role("alert")).to_contain_text(
        "source VM was found running"
    )
    choose(page, "shop", "Confirm source VM is off…")
    page.get_by_label("Type shop to confirm").fill("shop")
    page.get_by_role("button", name="Confirm power-off").click()
    expect(import_of(page, "shop")).to_contain_text("Started")


def test_copy_of_many_moments_offers_no_restore(sights: ServedWorld, open_page: Open) -> None:
    page = open_page(sights, "/backups")
    row = page.get_by_role("row").filter(has_text="Not consistent")

    expect(row).to_contain_text("shop import")
    expect(row.get_by_role("button", name="Restore")).to_have_count(0)


@pytest.mark.long
def test_only_roles_in_the_whole_cluster_see_imports(cell: ServedWorld, open_page: Open) -> None:
    viewer = open_page(cell, "/imports", cookie=cell.user_cookie("eve", Role.VIEWER))
    expect(import_of(viewer, "shop")).to_contain_text("Copied")
    expect(viewer.locator(".card").get_by_role("button")).to_have_count(0)

    cookie = cell.user_cookie("max", Role.OPERATOR, DEFAULT_TENANT)
    member = open_page(cell, "/imports", cookie=cookie)
    expect(member.get_by_text("role viewer of the whole cluster")).to_be_visible()
    expect(member.get_by_role("link", name="Imports")).to_have_count(0)

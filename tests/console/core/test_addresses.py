"""Tests that links and copied commands identify one VM where two tenants have the same name."""

from __future__ import annotations

import pytest
from msgspec.structs import replace
from playwright.sync_api import Page, expect

from shared.model import DEFAULT_TENANT, Vm
from shared.records.identity import Role, Tenant
from tests.console.accessibility import barriers
from tests.console.conftest import Open
from tests.console.served_world import ServedWorld

SHOP = "tenant-2"
NAME = "web-5"


@pytest.fixture
def ids(cell: ServedWorld) -> dict[str, str]:
    """Give the tenant shop a namesake of a VM; return the ids of both by their tenants' names."""
    state, now = cell.world.state, cell.world.clock.now()
    own = cell.call(state.named, Vm, NAME, DEFAULT_TENANT)
    assert own is not None
    twin = replace(own, id=cell.world.ids.new("vm"), tenant=SHOP)
    for record in (Tenant(id=SHOP, name="shop", created_at=now, updated_at=now), twin):
        cell.call(state.put, record, state.revision)
    return {"default": own.id, "shop": twin.id}


def expect_vm(page: Page, ids: dict[str, str], tenant: str) -> None:
    expect(page.get_by_text(ids[tenant]).first).to_be_visible()
    expect(page.locator(".page-head")).to_contain_text(f"tenant {tenant}")
    command = f"novacron --tenant {tenant} vm show {NAME}"
    expect(page.locator(".command")).to_have_attribute("title", command)
    assert page.url.endswith(f"/vms/{NAME}?tenant={tenant}")


def test_links_and_confirmations_name_the_tenant(
    cell: ServedWorld, ids: dict[str, str], open_page: Open
) -> None:
    page = open_page(cell, "/vms")
    page.get_by_label("Tenant", exact=True).select_option("shop")
    expect(page.locator("nav.side a", has_text="Storage")).to_have_attribute(
        "href", "/storage?tenant=shop"
    )
    with page.context.expect_page() as opened:
        page.get_by_role("link", name=NAME).click(button="middle")
    tab = opened.value
    tab.bring_to_front()
    expect_vm(tab, ids, "shop")

    tab.get_by_role("button", name="More actions").click()
    tab.get_by_role("menuitem", name="Delete").click()
    expect(tab.get_by_role("dialog")).to_contain_text("tenant shop")


def test_rows_of_all_tenants_open_their_own_vms(
    cell: ServedWorld, ids: dict[str, str], open_page: Open
) -> None:
    page = open_page(cell, f"/vms?q=name:{NAME}&tenant=*")
    for tenant, vm_id in ids.items():
        row = page.locator(f"[data-id='{vm_id}']")
        expect(row.locator("[data-column=tenant]")).to_have_text(tenant)
        row.get_by_role("link", name=NAME).click()
        expect_vm(page, ids, tenant)
        page.go_back()


def test_an_address_without_a_tenant_asks_only_if_it_is_ambiguous(
    cell: ServedWorld, ids: dict[str, str], open_page: Open
) -> None:
    page = open_page(cell, f"/vms/{NAME}")
    expect(page.get_by_role("link", name="Open in tenant default")).to_be_visible()
    expect(page.get_by_role("button", name="Shut down")).to_have_count(0)
    assert barriers(page) == {}
    page.get_by_role("link", name="Open in tenant shop").click()
    expect_vm(page, ids, "shop")

    page.goto(f"{cell.url}/console/term?vm={NAME}&kind=serial")
    expect(page.get_by_role("link", name="Open in tenant shop")).to_be_visible()

    page.goto(f"{cell.url}/vms/web-4?tab=disks")
    expect(page).to_have_url(f"{cell.url}/vms/web-4?tab=disks&tenant=default")


def test_no_other_tenant_stands_in_for_a_refused_one(
    cell: ServedWorld, ids: dict[str, str], open_page: Open, expected: list[str]
) -> None:
    expected.append("404 for GET")
    cookie = cell.user_cookie("eve", Role.OPERATOR, SHOP)
    page = open_page(cell, f"/vms/{NAME}", cookie=cookie)
    expect_vm(page, ids, "shop")

    page.goto(f"{cell.url}/vms/{NAME}?tenant=default")
    expect(page.get_by_role("alert")).to_contain_text("Cannot open tenant default")
    page.get_by_role("button", name="Go to the Overview").click()
    expect(page).to_have_url(f"{cell.url}/?tenant=shop")

"""Tests a tenant's key in the console, and the actions and marks of encrypted disks."""

from __future__ import annotations

from msgspec.structs import replace
from playwright.sync_api import Locator, Page, expect

from controlplane.commands.identity.tenants import CreateTenant
from shared.model import Vm
from shared.records.encryption.tenant_keys import TenantKey
from shared.records.identity import Role, Tenant
from tests.console.accessibility import barriers
from tests.console.conftest import Open
from tests.console.served_world import ServedWorld
from tests.worlds.api.world import BORN, SYSTEM, World

TENANTS = "/access?tab=tenants"


def press(parent: Page | Locator, name: str) -> None:
    parent.get_by_role("button", name=name, exact=True).last.click()


def open_encryption(page: Page, tenant: str) -> Locator:
    press(page.get_by_role("row").filter(has_text=tenant), "Encryption")
    return page.get_by_role("dialog", name=f"Encryption of {tenant}")


def key_of(world: World) -> TenantKey:
    (stored,) = world.state.all_of(TenantKey)
    return stored.record


def mark_encrypted(world: World, name: str) -> None:
    vm = world.state.named(Vm, name, "default")
    assert vm is not None
    disks = vm.disks.with_key("root", key_of(world).id)
    status = replace(vm.status, encrypted_disks=("root",))
    world.state.put(replace(vm, disks=disks, status=status), world.state.revision)


def test_tenant_administrator_creates_destroys_and_keeps_a_key(
    cell: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    expected.append("422 for POST")
    new = Tenant(id="", name="acme", created_at=BORN, updated_at=BORN)
    acme = cell.call(cell.world.apply, CreateTenant(tenant=new, by=SYSTEM))
    page = open_page(cell, TENANTS, cookie=cell.user_cookie("ada", Role.TENANT_ADMIN, acme))
    dialog = open_encryption(page, "acme")
    press(dialog, "Create key")
    page.get_by_label("Transit key").fill("http://kms.example.net")
    press(page, "Create")
    expect(page.locator(".wrong")).to_contain_text(["the https URL", "must be a token"])
    page.get_by_label("Transit key in").fill("")
    press(page, "Create")
    expect(dialog).to_contain_text("the control plane stores the key")

    press(dialog, "Destroy key")
    expect(page.get_by_role("dialog").last).to_contain_text("Earlier backups of the control plane")
    page.get_by_label("Type acme to confirm").fill("acme")
    press(page, "Destroy")
    expect(dialog).to_contain_text("The key will be destroyed on")
    assert barriers(page) == {}

    viewer = open_page(cell, TENANTS, cookie=cell.user_cookie("eve", Role.VIEWER, acme))
    cancel = open_encryption(viewer, "acme").get_by_role("button", name="Cancel destruction")
    expect(cancel).to_be_disabled()
    press(dialog, "Cancel destruction")
    expect(dialog).not_to_contain_text("will be destroyed")
    assert cell.call(key_of, cell.world).destruction is None


def test_vm_in_clear_is_encrypted_from_the_list_of_its_tenant(
    cell: ServedWorld, open_page: Open
) -> None:
    page = open_page(cell, TENANTS)
    dialog = open_encryption(page, "default")
    press(dialog, "Create key")
    page.get_by_label("Allow disks before the key is backed up").check()
    press(page, "Create")
    dialog.get_by_role("link", name="web-2", exact=True).click()
    press(page, "Encrypt")
    expect(page.get_by_role("dialog")).to_contain_text("Disk root is encrypted in pool default")
    press(page, "Encrypt")
    expect(page.get_by_text("Encrypting disk root")).to_be_visible()

    page = open_page(cell, TENANTS)
    press(open_encryption(page, "default"), "Destroy key")
    expect(page.get_by_role("alert")).to_contain_text("It is used by VM web-2")


def test_encrypted_disk_is_marked_and_leaves_only_after_a_confirmation(
    cell: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    expected += ("422 for POST", "/guest")
    page = open_page(cell, TENANTS)
    press(open_encryption(page, "default"), "Create key")
    with page.expect_response("**/key"):
        press(page, "Create")
    cell.call(mark_encrypted, cell.world, "web-3")
    page = open_page(cell, "/vms/web-3?tab=disks")
    expect(page.get_by_role("row").filter(has_text="root")).to_contain_text("Encrypted")

    dialog = page.get_by_role("dialog")
    for action, label, button in (
        ("Export", "Export", "Done"),
        ("Create image", "Store", "Create"),
    ):
        page.get_by_role("button", name="More actions").click()
        page.get_by_role("menuitem", name=action).click()
        confirmation = dialog.get_by_label(f"{label} the data of encrypted disks in clear")
        expect(confirmation).not_to_be_checked()
        expect(dialog).not_to_contain_text("--allow-clear")
        confirmation.check()
        expect(dialog.locator("code")).to_contain_text("--allow-clear")
        press(dialog, button)
    expect(page.get_by_text("Creating an image")).to_be_visible()

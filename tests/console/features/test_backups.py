"""Tests the page of backups: what is late comes first, and all that backups need is made there."""

from __future__ import annotations

import base64
import re

from msgspec.structs import replace
from playwright.sync_api import expect

from controlplane.features.backups.sagas.verify import SCREENSHOTS
from controlplane.features.backups.simulated import SimulatedVaults
from shared.model import Vm
from shared.records.backups import BackupPlan, BackupSeries, Judgement, Verdict, Verification
from shared.records.identity import Role
from shared.text.units import MIB
from tests.console.conftest import Open
from tests.console.served_world import ServedWorld
from tests.worlds.core.archived import TARGET, VAULT

# A picture of one pixel.
DOT = (
    "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mNk+M9QDwADhgGAWjR9awAAAABJRU5ErkJg"
    "gg=="
)


def test_a_vm_without_a_new_enough_backup_comes_first(sights: ServedWorld, open_page: Open) -> None:
    page = open_page(sights, "/backups")
    late = page.get_by_role("region", name="VMs with backup problems").get_by_role("row")
    expect(late.nth(1)).to_contain_text("web-2Overdue3 d agonightly, away")
    expect(page.get_by_text("with no valid backup and no backup plan")).to_be_visible()
    plan = page.get_by_role("region", name="Backup plans").get_by_role("row", name="shop")
    expect(plan).to_contain_text("nightly, away")


def test_the_passphrase_of_a_new_target_is_shown_once(cell: ServedWorld, open_page: Open) -> None:
    page = open_page(cell, "/backups")
    page.get_by_role("button", name="Add target").click()
    form = page.get_by_role("dialog")
    form.get_by_label("Name").fill("weekly")
    form.get_by_label("Location").fill("/weekly")
    form.get_by_role("button", name="Add").click()

    shown = page.get_by_role("dialog", name="Passphrase of weekly")
    expect(shown).to_contain_text("the backups cannot be decrypted without it")
    expect(shown.locator(".secret code")).not_to_be_empty()
    expect(shown.get_by_role("button", name="Copy")).to_be_visible()
    shown.get_by_role("button", name="Done").click()
    targets = page.get_by_role("region", name="Backup targets")
    expect(targets.get_by_role("row").filter(has_text="weekly")).to_contain_text("on vault cellar")


def test_a_plan_is_made_changed_and_paused(
    cell: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    expected.append("422 for POST")
    page = open_page(cell, "/backups")
    page.get_by_role("button", name="Add plan").click()
    form = page.get_by_role("dialog")
    form.get_by_label("Name").fill("all")
    form.get_by_label("Start times").fill("02:00 14:00")
    form.get_by_label("Time zone").fill("Europe/Bonn")
    form.get_by_role("button", name="Add", exact=True).click()
    expect(form.locator(".wrong")).to_contain_text("there is no time zone")
    form.get_by_label("Time zone").fill("Europe/Berlin")
    form.get_by_role("button", name="Add", exact=True).click()
    row = page.get_by_role("region", name="Backup plans").get_by_role("row", name="all")
    expect(row).to_contain_text("Daily at 02:00, 14:00 Europe/Berlin")

    page.get_by_role("button", name="Actions for all").click()
    page.get_by_role("menuitem", name="Pause").click()
    expect(row).to_contain_text("Paused")
    page.get_by_role("button", name="Actions for all").click()
    page.get_by_role("menuitem", name="Edit…").click()
    expect(form.get_by_label("Start times")).to_have_value("02:00 14:00")
    form.get_by_label("Keep daily").fill("30")
    form.get_by_role("button", name="Save").click()
    expect(row).to_contain_text("30 daily")


def test_a_vault_gets_a_token_with_its_command(cell: ServedWorld, open_page: Open) -> None:
    page = open_page(cell, "/backups")
    page.get_by_role("button", name="Add vault").click()
    form = page.get_by_role("dialog")
    form.get_by_label("Vault name").fill("attic")
    form.get_by_role("button", name="Create token").click()
    expect(page.get_by_role("dialog", name="Add vault attic").locator("pre")).to_contain_text(
        re.compile("novacron-vault join --token-file - .*njt_", re.DOTALL)
    )


def test_a_restore_says_before_what_would_happen(
    cell: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    expected.append("409 for POST")
    page = open_page(cell, "/vms/web-1?tab=backups")
    page.get_by_role("button", name="Restore web-1 as of").first.click()
    form = page.get_by_role("dialog")
    expect(form.get_by_text("The disks will be restored to n")).to_be_visible()
    form.get_by_label("New VM name").fill("web-2")
    expect(form.get_by_text("is taken by")).to_be_visible()
    form.get_by_label("New VM name").fill("web-again")
    expect(form.get_by_text("is taken by")).not_to_be_visible()
    form.get_by_label("Disconnect all NICs").check()
    with page.expect_request("**/actions/restore") as sent:
        form.get_by_role("button", name="Restore", exact=True).click()
    assert '"link":"down"' in (sent.value.post_data or "")
    expect(form).not_to_be_visible()
    vms = [stored.record for stored in cell.world.state.vms.values()]
    assert [vm.name for vm in vms if isinstance(vm, Vm)].count("web-again") == 1


def test_a_member_of_a_tenant_sees_backups_but_no_vaults(
    sights: ServedWorld, open_page: Open
) -> None:
    cookie = sights.user_cookie("shop-viewer", Role.VIEWER, tenant="default")
    page = open_page(sights, "/backups", cookie=cookie)
    backups = page.get_by_role("region", name="Backups", exact=True)
    expect(backups.get_by_role("row").nth(1)).to_contain_text("web-")
    expect(page.get_by_role("button", name="Restore web-1 as of").first).to_have_attribute(
        "aria-disabled", "true"
    )
    expect(page.get_by_role("button", name="Add vault")).to_have_count(0)


def test_the_guest_of_a_checked_backup_is_shown(cell: ServedWorld, open_page: Open) -> None:
    cell.call(check_first_backup, cell)
    page = open_page(cell, "/vms/web-1?tab=backups")
    expect(page.get_by_text("Boot tested")).to_be_visible()
    checked = page.get_by_role("row").filter(has_text="Boot tested")
    checked.get_by_role("button", name="Actions for web-1 as of").click()
    page.get_by_role("menuitem", name="Show boot test screenshot").click()
    picture = page.get_by_role("img", name="The screen of web-1, started from its backup")
    expect(picture).to_be_visible()
    assert picture.evaluate("image => image.naturalWidth") == 1


def check_first_backup(cell: ServedWorld) -> None:
    """Record that a guest of the newest backup of web-1 has started, with its picture."""
    state = cell.world.state
    vm_id = state.id_by_name(Vm, "web-1", "default")
    series = state.find(BackupSeries, f"{vm_id}.{TARGET.id}")
    assert series is not None
    checked = Verification(at=series.backups[-1].at, booted=True, screenshot="web-1.png")
    backup = replace(series.backups[-1], verification=checked)
    state.put(replace(series, backups=(*series.backups[:-1], backup)), state.revision + 1)
    vaults = cell.world.context.vaults
    assert isinstance(vaults, SimulatedVaults)
    vault = vaults.reached(VAULT.address)
    vault.files[TARGET.id, SCREENSHOTS] = {"web-1.png": base64.b64decode(DOT)}


def test_vms_of_a_new_plan_have_no_backup_yet(cell: ServedWorld, open_page: Open) -> None:
    def begin_plan() -> None:
        state = cell.world.state
        (plan,) = (stored.record for stored in state.all_of(BackupPlan))
        new = replace(plan, created_at=cell.world.clock.now(), labels={"role": "db"})
        state.put(replace(new, targets=(TARGET.id,)), state.revision)

    cell.call(begin_plan)
    page = open_page(cell, "/backups")

    waiting = page.get_by_text("VMs have no backup yet in nightly: ")
    expect(waiting).to_contain_text(". The first backup is due")
    expect(page.get_by_text("all backups are up to date")).to_have_count(0)


def test_target_is_copied_off_site_and_unusual_backup_is_accepted(
    cell: ServedWorld, open_page: Open
) -> None:
    cell.call(make_backup_unusual, cell)
    page = open_page(cell, "/backups")
    copy = page.get_by_role("button", name="Off-site copy of nightly")
    copy.click()
    page.get_by_label("Bucket", exact=True).fill("s3://acme/nightly")
    page.get_by_label("Access key ID").fill("id")
    page.get_by_label("Secret access key").fill("secret")
    page.get_by_role("button", name="Check bucket").click()
    expect(page.get_by_role("dialog", name="Start copying")).to_contain_text("passed versioning")
    page.get_by_role("button", name="Start copying", exact=True).click()
    expect(page.get_by_role("dialog")).to_have_count(0)
    target = page.get_by_role("row").filter(has=copy)
    expect(target).not_to_contain_text("no copy")

    unusual = page.get_by_role("row").filter(has_text="Unusual")
    expect(unusual).to_contain_text("nightly Off-site")
    unusual.get_by_role("button", name="Accept web-1").click()
    expect(page.get_by_role("dialog")).to_contain_text("typically read 2 MiB and add 1 MiB")
    page.get_by_role("button", name="Accept", exact=True).click()
    expect(page.get_by_text("Accepted", exact=True)).to_be_visible()

    copy.click()
    expect(page.get_by_role("dialog")).to_contain_text("s3://acme/nightly")
    page.get_by_role("button", name="Stop copying…").click()
    page.get_by_role("button", name="Stop copying", exact=True).click()
    expect(target).to_contain_text("no copy")


def make_backup_unusual(cell: ServedWorld) -> None:
    state = cell.world.state
    series = state.find(BackupSeries, f"{state.id_by_name(Vm, 'web-1', 'default')}.{TARGET.id}")
    assert series is not None
    found = Judgement(verdict=Verdict.UNUSUAL, usual_read_bytes=2 * MIB, usual_kept_bytes=MIB)
    backup = replace(series.backups[-1], judgement=found, off_site=True)
    state.put(replace(series, backups=(backup,)), state.revision)

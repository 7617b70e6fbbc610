"""Tests the page of the control plane: settings are changed, and nodes are let in."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest
from msgspec.structs import replace
from playwright.sync_api import expect

from controlplane.services.pools import unrecorded_files
from shared.messages.pools import ListedVolume, PoolListing
from shared.parts.expiry import Expiry
from shared.parts.node_power import as_off
from shared.parts.restores import NodeRecovery, Restored, UnrecordedVm
from tests.console.conftest import Open
from tests.console.served_world import ServedWorld


def test_a_setting_is_changed_and_restored(cell: ServedWorld, open_page: Open) -> None:
    page = open_page(cell, "/cluster?tab=settings")
    row = page.get_by_role("row").filter(has_text="migrations.cluster")
    form = page.get_by_role("dialog")
    for typed, shown in (("7", "7"), ("", "5")):
        row.get_by_role("button", name="Edit").click()
        form.get_by_label("Value").fill(typed)
        form.get_by_role("button", name="Save").click()
        expect(row.get_by_role("cell").nth(1)).to_have_text(shown)


def test_restore_is_reviewed_and_confirmed(cell, open_page):
    state, now = cell.world.state, cell.world.clock.now()
    vm = next(stored.record for stored in state.vms.values() if stored.record.status.attempt)
    restored = Restored(backup_at=now, at=now, recovering=False, awaits_review=True)
    for record in (
        replace(state.cluster(), restored=restored),
        replace(vm, expiry=Expiry(until=now)),
    ):
        cell.call(state.put, record, state.revision)
    page = open_page(cell, "/cluster")
    page.get_by_role("link", name="Review the restore").click()
    expect(page.get_by_role("row").filter(has_text=vm.name).first).to_contain_text("At once")
    page.get_by_role("button", name="Confirm restore").click()
    page.get_by_role("dialog").get_by_role("button", name="Confirm").click()
    expect(page.get_by_text("The restore is confirmed")).to_be_visible()
    assert not state.cluster().restored.awaits_review


def test_recovery_names_what_keeps_a_vm_from_coming_back(cell, open_page):
    state, now = cell.world.state, cell.world.clock.now()
    restored = Restored(backup_at=now, at=now, recovering=False, awaits_review=True)
    late = UnrecordedVm(id="vm-1", name="late", is_running=True, has_copy=True)
    node = next(stored.record for stored in state.nodes.values())
    for record in (
        replace(state.cluster(), restored=restored),
        replace(node, boot_id=as_off(node.boot_id), recovery=NodeRecovery(vms=(late,))),
    ):
        cell.call(state.put, record, state.revision)
    page = open_page(cell, "/cluster")
    page.get_by_role("link", name="Review the restore").click()
    expect(page.get_by_role("row").filter(has_text="late")).to_contain_text("Running")
    page.get_by_role("button", name="Recover VMs").click()
    page.get_by_role("dialog").get_by_role("button", name="Recover").click()
    expect(page.get_by_role("row").filter(has_text="Not recovered")).to_contain_text("is off")


def test_a_retained_volume_is_listed_and_recovered(cell, open_page, monkeypatch):
    state, now = cell.world.state, cell.world.clock.now()
    cell.call(
        state.put,
        replace(state.cluster(), restored=Restored(backup_at=now, at=now, recovering=False)),
        state.revision,
    )
    volume_id = f"volume-{'0' * 26}"
    file = ListedVolume(name=f"{volume_id}.qcow2", size_bytes=2**31, used_bytes=2**30)

    async def list_files(context, pool, nodes):
        return [(nodes[0], PoolListing(volumes=(file,)))] if pool.name == "default" else [], []

    monkeypatch.setattr(unrecorded_files, "list_files", list_files)
    page = open_page(cell, "/cluster?tab=restore")
    page.get_by_role("row").filter(has_text=file.name).get_by_role("button").click()
    page.get_by_role("dialog").get_by_role("button", name="Recover").click()
    expect(page.get_by_text("None were found.")).to_be_visible()
    assert state.volumes[volume_id].record.size_gib == 2


def test_a_join_token_comes_with_its_command(cell: ServedWorld, open_page: Open) -> None:
    page = open_page(cell, "/cluster?tab=joining")
    page.get_by_role("button", name="Add node").click()
    form = page.get_by_role("dialog")
    form.get_by_label("Node name").fill("n9")
    form.get_by_role("button", name="Create token").click()

    expect(form.locator("pre")).to_contain_text("novacron-agent join --token-file -")
    form.get_by_role("button", name="Close").last.click()
    expect(page.get_by_role("row").filter(has_text="n9")).to_be_visible()


@pytest.mark.long
def test_the_public_url_and_the_proxies_are_set_and_removed(
    site: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    expected.append("422 for PATCH")
    page = open_page(site, "/cluster?tab=settings")
    card, form = (
        page.locator(".card", has_text="Public URL and proxies"),
        page.get_by_role("dialog"),
    )

    def change(url: str, proxies: str) -> None:
        form.get_by_label("Public URL").fill(url)
        form.get_by_label("Trusted proxies").fill(proxies)
        form.get_by_role("button", name="Save").click()

    card.get_by_role("button", name="Edit").click()
    change("http://cloud.example.com", "10.0.0.5 proxy")
    expect(form.locator("[aria-invalid=true]")).to_have_count(2)
    change("https://cloud.example.com", "10.0.0.5, 10.1.0.0/24")
    expect(card).to_contain_text("https://cloud.example.com")
    expect(card).to_contain_text("10.1.0.0/24")

    card.get_by_role("button", name="Edit").click()
    change("", "")
    expect(card).to_contain_text("each replica uses its own address")
    expect(card).not_to_contain_text("10.0.0.5")


@pytest.mark.long
@pytest.mark.parametrize("name", ["requests.per_second", "sign_on.hours"])
def test_a_limit_of_requests_or_sign_ons_is_changed(
    site: ServedWorld, open_page: Open, name: str
) -> None:
    page = open_page(site, "/cluster?tab=settings")
    row, form = page.get_by_role("row").filter(has_text=name), page.get_by_role("dialog")

    row.get_by_role("button", name="Edit").click()
    form.get_by_label("Value").fill("24")
    form.get_by_role("button", name="Save").click()

    expect(row.get_by_role("cell").nth(1)).to_have_text("24")


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "typed", "shown"),
    [
        ("rebalance.days", "saturday, sunday", "saturday,sunday"),
        ("rebalance.timezone", "Europe/Berlin", "Europe/Berlin"),
    ],
)
def test_a_list_or_text_of_the_night_is_changed(
    site: ServedWorld, open_page: Open, name: str, typed: str, shown: str
) -> None:
    page = open_page(site, "/cluster?tab=settings")
    row, form = page.get_by_role("row").filter(has_text=name), page.get_by_role("dialog")

    row.get_by_role("button", name="Edit").click()
    form.get_by_label("Value").fill(typed)
    form.get_by_role("button", name="Save").click()

    expect(row.get_by_role("cell").nth(1)).to_have_text(shown)


def test_the_age_of_the_last_backup_is_shown(cell: ServedWorld, open_page: Open) -> None:
    state, at = cell.world.state, datetime.now(UTC) - timedelta(minutes=5)
    cell.call(state.put, replace(state.cluster(), backed_up_at=at), state.revision)
    page = open_page(cell, "/cluster?tab=upkeep")
    expect(page.get_by_text("Last backup:")).to_contain_text("5 min")

"""Tests the page of what happens: operations, events as they come, audit records."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest
from playwright.sync_api import expect

from controlplane.commands.node.nodes import SetCordon
from controlplane.commands.sagas import UpdateJournal
from controlplane.commands.vm.migration_queue import note_awaited
from controlplane.commands.vm.migrations import MIGRATE
from controlplane.commands.vm.vms import CreateVm
from shared.model import DEFAULT_TENANT, Power, VmSpec
from shared.records.identity import Role
from tests.console.conftest import Open
from tests.console.samples.cell import ADA
from tests.console.served_world import ServedWorld
from tests.source_tree import text

# More operations than a page reads by itself.
MANY = 800


def test_operations_are_found_by_their_state(cell: ServedWorld, open_page: Open) -> None:
    page = open_page(cell, "/vms")
    page.get_by_role("link", name=re.compile("in progress")).click()

    listed = page.get_by_role("list", name="Operations").locator(".operation")
    expect(listed).to_have_count(2)
    expect(listed.first).to_contain_text("Migrate db-1 n2 →")
    search = page.get_by_role("searchbox", name="Search operations")
    expect(search).to_have_value("state:open")
    search.fill("state:succeeded target:spare-1")
    expect(listed).to_have_count(1)
    expect(listed).to_contain_text("Create spare-1")

    search.fill("")
    page.get_by_role("button", name="Cancel").click()
    expect(page.locator(".operation", has_text="Migrate db-1")).to_contain_text(
        re.compile("Cancel(led|ling)")
    )


@pytest.mark.long
def test_a_migration_says_what_it_waits_for(cell: ServedWorld, open_page: Open) -> None:
    (move,) = (x.record for x in cell.world.state.operations.values() if x.record.kind == MIGRATE)
    cell.apply(UpdateJournal(operation_id=move.id, step="admit", effect=note_awaited(())))
    page = open_page(cell, "/activity")

    expect(page.locator(".operation", has_text="Migrate db-1")).to_contain_text(
        "waiting for a response"
    )


@pytest.mark.long
def test_older_operations_are_read_when_asked_for(cell: ServedWorld, open_page: Open) -> None:
    spec = VmSpec(vcpus=1, memory_mib=64, power=Power.STOPPED)
    for name in ("old-1", *(f"new-{number}" for number in range(MANY))):
        cell.apply(CreateVm(name=name, tenant=DEFAULT_TENANT, labels={}, spec=spec, by=ADA))
    page = open_page(cell, "/activity?q=target:old-1")
    expect(page.get_by_text("No recent operation matches target:old-1")).to_be_visible()

    page.get_by_role("button", name="Load older operations").click()

    expect(page.get_by_role("list", name="Operations")).to_contain_text("Create old-1")
    expect(page.get_by_text("No older operations are retained.")).to_be_visible()


def test_events_come_by_themselves_and_can_be_held(cell: ServedWorld, open_page: Open) -> None:
    page = open_page(cell, "/activity?tab=events")
    listed = page.get_by_role("list", name="Events").locator("li")
    expect(listed.first).to_be_visible()
    node_id = cell.call(cell.world.state.node_id_by_name, "n1")

    cell.apply(SetCordon(node_id=node_id, cordoned=True, reason="new fan", by=ADA))
    expect(listed.first).to_contain_text("n1 was cordoned: new fan")
    page.get_by_role("button", name="Pause").click()
    cell.apply(SetCordon(node_id=node_id, cordoned=False, reason="", by=ADA))

    expect(page.get_by_role("button", name="Resume (1 new)")).to_be_visible()
    expect(listed.first).to_contain_text("new fan")
    page.get_by_role("button", name="Resume (1 new)").click()
    expect(listed.first).to_contain_text("n1 was uncordoned")


def test_audit_records_show_what_changed(
    cell: ServedWorld, open_page: Open, tmp_path: Path
) -> None:
    page = open_page(cell, "/activity?tab=audit&q=object:n4")
    record = page.get_by_role("list", name="Audit records").locator("li").first
    record.locator("summary").click()

    expect(record).to_contain_text("Cordon n4")
    expect(record).to_contain_text("node.cordoned")
    page.get_by_role("button", name="Verify").click()
    expect(page.get_by_text("none missing or altered")).to_be_visible()
    with page.expect_download() as started:
        page.get_by_role("button", name="Export all").click()
    started.value.save_as(tmp_path / "audit.jsonl")
    lines = (tmp_path / "audit.jsonl").read_text().splitlines()
    assert "node.cordoned" in {json.loads(line)["action"] for line in lines}


def test_cancel_button_is_disabled_for_a_viewer(cell: ServedWorld, open_page: Open) -> None:
    page = open_page(cell, "/activity", cookie=cell.user_cookie("eve", Role.VIEWER))

    cancel = page.get_by_role("button", name="Cancel")
    expect(cancel).to_have_attribute("aria-disabled", "true")


def test_each_remedy_is_for_a_code_in_the_documentation() -> None:
    table = text("controlplane/console/static/app/core/remedies.js").partition("REMEDIES = {")[2]
    codes = set(re.findall(r"^  (\w+):", table.partition("\n};")[0], re.MULTILINE))

    assert len(codes) > 20
    assert codes <= set(re.findall(r"`(\w+)`", text("docs/problems.md")))

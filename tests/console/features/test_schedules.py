"""Tests schedules in the console: their form with its plan, their details, and skipping a VM."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.console.accessibility import barriers
from tests.console.conftest import Open
from tests.console.forms import press, row, submit
from tests.console.samples.cell import fill
from tests.console.served_world import ServedWorld, furnished


@pytest.fixture
def served(certificate: Path) -> Iterator[ServedWorld]:
    with furnished(certificate, partial(fill, vms=6, nodes=2)) as served:
        yield served


def test_a_schedule_shows_its_plan_is_added_skips_a_vm_and_is_edited(
    served: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    expected.append("422 for POST")
    vm = next(stored.record for stored in served.world.state.vms.values() if stored.record.labels)
    label = "=".join(next(iter(vm.labels.items())))
    page = open_page(served, "/automation?tab=schedule")
    dialog = page.get_by_role("dialog").last
    press(page, "Add schedule")
    times = {"Start at": "07:00", "Shut down at": "07:00", "Time zone": "UTC"}
    submit(page, "Add", {"Name": "office", "VMs with the labels": label, **times})
    expect(dialog).to_contain_text("begins and ends at 07:00")
    dialog.get_by_label("Shut down at").fill("19:00")
    command = f"novacron schedule create office --label {label} --start 07:00 --shutdown 19:00"
    expect(dialog.locator(".command")).to_have_attribute("title", f"{command} --timezone UTC")
    press(dialog, "Add")
    expect(dialog).to_contain_text(vm.name)
    press(dialog, "Add")
    expect(row(page, "office")).to_contain_text("start 07:00, shut down 19:00")

    press(page, "office")
    press(dialog, f"Skip once: {vm.name}")
    expect(dialog).to_contain_text("skipped once")
    assert not barriers(page)
    press(dialog, "Edit")
    submit(page, "Save", {"Start at": ""})
    expect(dialog).to_contain_text("Save office?")
    press(dialog, "Save")
    expect(row(page, "office").first).not_to_contain_text("start 07:00")

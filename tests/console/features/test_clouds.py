"""Tests the page Clouds, and the pages and the form of VMs at clouds."""

from __future__ import annotations

import pytest
from msgspec.structs import replace
from playwright.sync_api import expect

from controlplane.features.cloud_moves.simulated import connect
from controlplane.features.clouds.commands.progress import MarkStale, ObserveInstance
from controlplane.features.clouds.schemas import CloudPatch
from shared.journals.cloud_moves import Moved
from shared.model import Vm
from shared.providers.port import TAG
from tests.console.accessibility import barriers
from tests.console.conftest import Open
from tests.console.samples.imports import vault_of
from tests.console.served_world import ServedWorld
from tests.worlds.console.create import open_form
from tests.worlds.core.world import ready_image
from tests.worlds.features.clouds import AMAZON, KEY, SPEC, connect_cloud


def test_instance_is_adopted_and_has_only_the_actions_that_work(
    cell: ServedWorld, open_page: Open
) -> None:
    world = cell.world
    cell.wait_for(connect_cloud, world.context)
    instance = cell.call(world.cloud.add, "legacy", "m5.xlarge")
    page = open_page(cell, "/clouds?cloud=amazon")
    expect(page.get_by_role("row").filter(has_text="m5.xlarge")).to_contain_text("unknown")
    page.get_by_role("button", name="Adopt legacy").click()
    page.get_by_role("dialog").get_by_role("button", name="Adopt", exact=True).click()
    link = page.get_by_role("link", name="legacy").first
    expect(link).to_be_visible()
    vm = cell.call(world.state.named, Vm, "legacy", "default")
    tagged = cell.call(lambda: world.cloud.change(instance.id, tags={TAG: vm.cloud.tag}))
    cell.apply(ObserveInstance(vm_id=vm.id, seen=tagged))
    cell.apply(MarkStale(vm_id=vm.id, as_of=world.clock.at))

    link.click()
    expect(page.get_by_text("The VM is shown as of")).to_be_visible()
    expect(page.get_by_text("instance type m5.xlarge at amazon")).to_be_visible()
    page.get_by_role("link", name="Serial log").click()
    expect(page.get_by_text("legacy login:")).to_be_visible()
    page.get_by_role("button", name="More actions").click()
    expect(page.get_by_role("menuitem")).to_contain_text(
        ["Start", "Shut down", "Reboot", "Power off", "Delete", "Release"]
    )
    expect(page.get_by_role("menuitem")).to_have_count(6)


@pytest.mark.long
def test_form_compares_prices_and_creates_at_the_cloud(cell: ServedWorld, open_page: Open) -> None:
    maps = CloudPatch(
        images={"debian-12": "ami-1"},
        flavors={"small": "t3.medium"},
        networks={"office": "subnet-0abc1234"},
        limits={"default": "100"},
    )
    prices = {"flavor_hour": {"t3.medium": "0.04"}, "disk_gib_month": {"gp3": "0.1"}}
    cell.wait_for(connect_cloud, cell.world.context, AMAZON, maps, prices)
    cell.call(cell.world.state.put, ready_image(cell.world.ids.new("image"), "debian-12"), 1)
    page = open_page(cell, "/vms")
    open_form(page, "image:debian-12")
    page.get_by_label("Size", exact=True).select_option("flavor:small")
    plan = page.get_by_role("complementary", name="Plan")
    expect(plan).to_contain_text("as t3.medium; 100.00 of the limit is left")
    page.get_by_label("Name", exact=True).fill("edge")
    page.get_by_label("Location", exact=True).select_option("amazon")
    expect(plan).to_contain_text("--cloud amazon")
    page.get_by_role("button", name="Create", exact=True).click()
    expect(page.get_by_role("row").filter(has_text="edge")).to_contain_text("cloud amazon")


@pytest.mark.long
def test_cloud_is_connected_changed_and_removed(cell: ServedWorld, open_page: Open) -> None:
    cell.world.cloud.missing = ("ec2:RunInstances",)
    page = open_page(cell, "/clouds")

    def submit(button: str, fields: dict[str, str], verb: str) -> None:
        page.get_by_role("button", name=button, exact=True).click()
        for label, value in fields.items():
            page.get_by_role("dialog").get_by_label(label, exact=True).fill(value)
        page.get_by_role("dialog").get_by_role("button", name=verb, exact=True).click()

    submit("Connect cloud", {"Name": "amazon", "URL": AMAZON.url, "Credentials": KEY}, "Connect")
    expect(page.get_by_text("lack these permissions: ec2:RunInstances")).to_be_visible()
    page.get_by_role("button", name="Use them").click()
    submit("Set limit", {"Limit": "75"}, "Save")
    expect(page.get_by_role("region", name="Monthly limits")).to_contain_text("75.00")
    submit("Add map", {"Name here": "debian-12", "At the provider": "ami-1"}, "Save")
    expect(page.get_by_role("region", name="Maps")).to_contain_text("ami-1")
    submit("Make read-only", {}, "Make read-only")
    submit("End read-only", {}, "Allow changes")
    expect(page.get_by_text("Ready", exact=True)).to_be_visible()
    assert barriers(page) == {}
    submit("Remove", {}, "Remove")
    expect(page.get_by_text("Connect an account at AWS")).to_be_visible()


@pytest.mark.long
def test_move_is_offered_only_with_its_plan(
    cell: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    expected.append("422 for POST")
    world = cell.world
    cell.wait_for(connect_cloud, world.context)
    connect(vault_of(world), world.cloud, AMAZON.name, AMAZON.url)
    vm = cell.call(world.state.named, Vm, "web-1", "default")
    vm = replace(vm, spec=replace(vm.spec, boot=SPEC.boot, disks=SPEC.disks))
    cell.call(world.state.put, vm, world.state.revision)
    page = open_page(cell, "/vms/web-1")
    dialog = page.get_by_role("dialog")
    page.get_by_role("button", name="More actions").click()
    page.get_by_role("menuitem", name="Move to cloud…").click()
    expect(dialog).to_contain_text("needs a flavor")
    expect(dialog.get_by_role("button", name="Shut down and move")).to_be_disabled()
    dialog.get_by_label("Flavor").select_option("m.small")
    dialog.get_by_label("Backup target").select_option("nightly")
    dialog.get_by_label("Add: Networks").select_option("lan")
    expect(dialog).to_contain_text("Stays here as web-1-moved")
    expect(dialog.get_by_role("button", name="Shut down and move")).to_be_enabled()
    assert barriers(page) == {}


def test_held_original_offers_the_return(cell: ServedWorld, open_page: Open) -> None:
    world = cell.world
    cloud = cell.wait_for(connect_cloud, world.context)
    vm = cell.call(world.state.named, Vm, "web-1", "default")
    moved = Moved(cloud=cloud.id, cloud_name="amazon", vm="vm-2", tag="t", name="web-1")
    cell.call(world.state.put, replace(vm, moved=moved), world.state.revision)
    page = open_page(cell, "/vms/web-1")
    dialog = page.get_by_role("dialog")
    expect(page.get_by_text("Held for its move to cloud amazon.")).to_be_visible()
    page.get_by_role("button", name="Return from cloud…").click()
    expect(dialog).to_contain_text("Data written at the cloud is not brought back")
    dialog.get_by_role("button", name="Return without the newer data").click()
    expect(page.get_by_text("Returning from a cloud")).to_be_visible()

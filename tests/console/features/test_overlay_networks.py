"""Tests overlay networks in the console: the library, a VM's NICs, quotas, nodes and replicas."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace
from playwright.sync_api import Locator, Page, expect

from controlplane.commands.identity.tenants import CreateTenant
from controlplane.commands.resources.networks import CreateNetwork
from controlplane.commands.resources.ovn_networks import CreateOvnNetwork
from controlplane.features.ovn.commands import NoteConnection, NoteOvnNode, NoteOvnService
from shared.parts.ovn import OvnState
from shared.records.identity import Role, Tenant
from shared.records.networks import Network
from tests.console.accessibility import barriers
from tests.console.conftest import Open
from tests.console.samples.overlays import (
    ADA,
    OVN,
    SUBNETS,
    age_connection,
    fill_overlays,
    node_of,
    report_ovn,
    tenant_id_of,
    vm_of,
)
from tests.console.served_world import ServedWorld, furnished
from tests.console.simulated_site import simulated_site
from tests.worlds.api.world import World
from tests.worlds.console.vm_words import entries
from tests.worlds.core.world import ready_image

NETWORKS = "/networks?tab=network"
WAY = "Type"


@pytest.fixture
def teams(certificate: Path) -> Iterator[ServedWorld]:
    with furnished(certificate, fill_overlays) as served:
        yield served


def member(served: ServedWorld, role: Role) -> str:
    """Return the cookie of a user with a role in the tenant acme."""
    return served.user_cookie("eve", role, served.call(tenant_id_of, served.world, "acme"))


def open_in(open_page: Open, served: ServedWorld, path: str, tenant: str) -> Page:
    """Open a page as an administrator who has chosen a tenant."""
    page = open_page(served, path)
    page.get_by_label("Tenant", exact=True).select_option(tenant)
    return page


def add(form: Locator) -> None:
    form.get_by_role("button", name="Add", exact=True).click()


def command(form: Locator) -> Locator:
    return form.locator(".command")


def fault_at(form: Locator, label: str) -> Locator:
    return form.locator(".wrong", has_text=label).get_by_role("alert")


def menu_item(page: Page, network: str) -> Locator:
    page.get_by_role("button", name=f"Actions for {network}").click()
    return page.get_by_role("menuitem", name="Delete")


def test_operator_of_a_tenant_adds_and_deletes_only_overlay_networks(
    teams: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    expected += ["409 for POST", "422 for POST"]
    page = open_page(teams, NETWORKS, cookie=member(teams, Role.OPERATOR))
    form, row = page.get_by_role("dialog"), page.get_by_role("row").filter(has_text="back")
    page.get_by_role("button", name="Add network").click()
    expect(form.get_by_label(WAY).get_by_role("option")).to_have_text([re.compile("Overlay")])

    form.get_by_label("Name", exact=True).fill("app")
    form.get_by_label("MTU", exact=True).fill("9000")
    add(form)
    expect(fault_at(form, "MTU")).to_contain_text("at most 1442")
    form.get_by_label("MTU", exact=True).fill("1400")
    add(form)
    expect(fault_at(form, "Name")).to_contain_text("is taken")
    form.get_by_label("Name", exact=True).fill("back")
    form.get_by_label("Subnet", exact=True).fill("10.9.0.0/24")
    form.get_by_label("Prevent address spoofing").uncheck()
    expect(command(form)).to_have_attribute(
        "title",
        "novacron --tenant acme network create back --overlay --subnet 10.9.0.0/24 --mtu 1400 "
        "--unguarded",
    )
    add(form)
    expect(row).to_contain_text(re.compile("acme.*overlay.*MTU 1400.*10.9.0.0/24"))

    page.get_by_role("button", name="Add network").click()
    form.get_by_label("Name", exact=True).fill("third")
    add(form)
    expect(fault_at(form, WAY)).to_contain_text("2 of 2 networks are used")
    form.get_by_role("button", name="Cancel").click()

    expect(menu_item(page, "office")).to_have_attribute("aria-disabled", "true")
    page.keyboard.press("Escape")
    menu_item(page, "back").click()
    form.get_by_role("button", name="Delete").click()
    expect(row).to_have_count(0)


@pytest.mark.long
def test_administrator_has_all_kinds_and_learns_how_to_install_ovn(
    teams: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    expected.append("409 for POST")
    teams.call(report_ovn, teams.world, "n1", None)
    page = open_page(teams, NETWORKS)
    form = page.get_by_role("dialog")
    page.get_by_role("button", name="Add network").click()
    expect(form.get_by_role("option")).to_have_count(4)
    form.get_by_label("Name", exact=True).fill("lab")
    form.get_by_label("Bridge", exact=True).fill("br0")
    form.get_by_label("VLAN", exact=True).fill("7")

    form.get_by_label(WAY).select_option("overlay")
    add(form)
    expect(fault_at(form, WAY)).to_contain_text("agent_ovn: true")

    form.get_by_label(WAY).select_option("bridge")
    add(form)
    expect(page.get_by_role("row").filter(has_text="lab")).to_contain_text("bridge br0, VLAN 7")

    page.get_by_role("button", name="Add network").click()
    for label, value in (("Name", "fw"), ("Bridge", "br0"), ("Trunk", "7, 30-39")):
        form.get_by_label(label, exact=True).fill(value)
    form.get_by_label("Prevent address spoofing").uncheck()
    add(form)
    expect(page.get_by_role("row").filter(has_text="trunk")).to_contain_text(
        "7,30-39 (reaches lab)"
    )


@pytest.mark.long
def test_links_lead_to_one_of_two_networks_with_the_same_name(
    teams: ServedWorld, open_page: Open
) -> None:
    page = open_in(open_page, teams, NETWORKS, "*")
    rows = page.get_by_role("row").filter(has_text="overlay")
    expect(rows).to_have_count(2)

    page.keyboard.press("Control+k")
    page.get_by_role("combobox", name="Search").fill("app")
    page.get_by_role("option", name="network of globex").click()
    expect(page.locator(".fact-strip")).to_contain_text(SUBNETS["globex"])

    page.goto(f"{teams.url}/vms/db?tab=network&tenant=*")
    page.locator("a[href*='/networks/'][href$='tenant=acme']", has_text="app").click()
    expect(page.locator(".fact-strip")).to_contain_text(SUBNETS["acme"])


@pytest.mark.long
def test_new_vm_is_offered_each_name_once_and_not_another_tenants_last_choice(
    teams: ServedWorld, open_page: Open
) -> None:
    def furnish(world: World) -> None:
        now, acme = world.clock.now(), tenant_id_of(world, "acme")
        image = replace(ready_image(world.ids.new("image"), "debian"), tenant=acme)
        world.state.put(image, world.state.revision)
        hidden = Network(id="", name="app", bridge="br0", created_at=now, updated_at=now)
        world.apply(CreateNetwork(network=hidden, by=ADA))

    teams.call(furnish, teams.world)
    page = open_page(teams, "/vms", cookie=member(teams, Role.OPERATOR))
    networks = page.get_by_role("group", name="Networks")
    last = json.dumps({"created": {"networks": ["of-globex"]}})
    page.evaluate("(last) => localStorage.setItem('novacron', last)", last)
    page.reload()
    page.get_by_role("button", name="Create VM").click()

    expect(networks.locator(".chip")).to_have_text(["app (overlay)"])
    networks.get_by_role("button", name="Remove app").click()
    expect(networks.get_by_role("option")).to_have_text(["add…", "app (overlay)", "office"])


@pytest.mark.long
def test_import_is_offered_the_networks_of_its_tenant(cell: ServedWorld, open_page: Open) -> None:
    def furnish(world: World) -> None:
        report_ovn(world, "n1", OVN)
        now = world.clock.now()
        acme = Tenant(id="", name="acme", created_at=now, updated_at=now)
        tenant = world.apply(CreateTenant(tenant=acme, by=ADA))
        world.apply(CreateOvnNetwork(name="app", tenant=tenant, by=ADA))

    cell.call(furnish, cell.world)
    page = open_page(cell, "/imports?source=old")
    form = page.get_by_role("dialog")
    offered = form.get_by_label("Network for vmbr0").get_by_role("option")
    page.get_by_role("button", name="Plan for wiki").click()
    expect(offered).to_have_text(["office", "storage"])

    form.get_by_label("Tenant").select_option("acme")
    expect(offered).to_have_text(["app (overlay)", "office", "storage"])


def test_stopped_vm_gets_a_nic_with_notes_and_loses_one(
    teams: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    expected.append("422 for POST")
    page = open_page(teams, "/vms/db?tab=network", cookie=member(teams, Role.OPERATOR))
    form, nics = page.get_by_role("dialog"), page.get_by_role("rowheader")
    expect(nics).to_have_text(["app (overlay)"])
    page.get_by_role("button", name="Add NIC").click()
    form.get_by_label("Network", exact=True).select_option("office")
    form.get_by_label("Address", exact=True).fill("10.0.0.9")
    expect(command(form)).to_have_attribute(
        "title", "novacron --tenant acme vm nic add db office=10.0.0.9"
    )
    add(form)
    expect(fault_at(form, "Address")).to_contain_text("does not assign addresses")

    form.get_by_label("Address", exact=True).fill("")
    add(form)
    notes = page.get_by_role("status").filter(has_text="NIC added in office")
    expect(notes).to_contain_text(re.compile("enable DHCP.*via 10.1.0.1 in app, remove it"))

    page.get_by_role("button", name="Remove the NIC in app").click()
    form.get_by_role("button", name="Remove").click()
    expect(nics).to_have_text(["office"])
    page.get_by_role("link", name="Activity").last.click()
    expect(page.locator(".event")).to_contain_text(["NIC removed from app", "NIC added on office"])


def test_viewer_is_told_why_nics_cannot_be_changed(teams: ServedWorld, open_page: Open) -> None:
    page = open_page(teams, "/vms/db?tab=network", cookie=member(teams, Role.VIEWER))

    for name in ("Add NIC", "Remove the NIC in app"):
        expect(page.get_by_role("button", name=name)).to_have_attribute(
            "title", "your role does not have the permission vms:write"
        )


def test_running_vm_warns_only_if_its_nics_stay_unconnected(
    teams: ServedWorld, open_page: Open
) -> None:
    # However long a busy machine takes to open the page, the start is still new.
    teams.call(age_connection, teams.world, "web", -10)
    web = teams.call(vm_of, teams.world, "web")
    connected = NoteConnection(vm_id=web.id, attempt=web.status.attempt)
    page = open_page(teams, "/vms/web?tab=network", cookie=member(teams, Role.OPERATOR))
    usual, warning = page.get_by_text("Connecting to overlay networks"), page.locator(".band.warn")
    expect(usual).to_be_visible()
    expect(warning).to_have_count(0)

    teams.call(age_connection, teams.world, "web")
    page.get_by_role("link", name="Overview").click()
    page.get_by_role("link", name="See NICs").click()
    expect(warning).to_contain_text("has not connected its NICs")
    expect(usual).to_have_count(0)

    teams.apply(connected)
    expect(warning).to_have_count(0)


def test_quota_of_networks_is_shown_and_changed(teams: ServedWorld, open_page: Open) -> None:
    page = open_page(teams, "/access?tab=tenants")
    row = page.get_by_role("row").filter(has_text="acme")
    expect(row).to_contain_text("Overlay networks 1 of 2")

    row.get_by_role("button", name="Quota").click()
    page.get_by_label("Overlay networks").fill("5")
    page.keyboard.press("Enter")
    expect(row).to_contain_text("Overlay networks 1 of 5")


def test_node_shows_its_ovn_and_its_trouble(teams: ServedWorld, open_page: Open) -> None:
    """The administrator's own tenant has no VMs, which must not hide the finding."""
    page = open_page(teams, "/nodes/n1?tab=storage")
    card = page.locator(".card", has_text="Overlay networks")
    warning = page.locator(".band.warn", has_text="overlay networks")
    expect(card.locator("dd")).to_have_text(["23.03.1", "10.0.0.1", "1442", "1"])
    expect(warning).to_have_count(0)

    teams.apply(NoteOvnNode(node_id=teams.call(node_of, teams.world, "n1").id, is_behind=True))
    expect(warning).to_contain_text("changes have not been applied since")

    teams.call(report_ovn, teams.world, "n1", replace(OVN, fault="ovn-controller does not run"))
    page.get_by_role("link", name="Overview").click()
    finding = page.get_by_role("listitem").filter(has_text="systemctl status ovsdb-server")
    expect(page.locator(".event", has_text="n1 is not applying overlay")).to_be_visible()
    finding.get_by_role("link", name="node n1").click()
    expect(warning).to_contain_text("ovn-controller does not run")


@pytest.mark.long
def test_cluster_shows_who_serves_or_why_changes_wait(teams: ServedWorld, open_page: Open) -> None:
    (leader,) = teams.world.replicas
    others = replace(leader, name="r8", has_ovn_copy=True), replace(leader, name="r9")
    teams.call(setattr, teams.world, "replicas", (leader, *others))
    serves = NoteOvnService(state=OvnState.SERVING, replica=leader.name, release="25.03", why="")
    teams.apply(serves)
    page = open_page(teams, "/cluster")
    card = page.locator(".card", has_text="Overlay network databases")
    expect(card.locator("dd")).to_contain_text([leader.name, "25.03", "r8", "r9: if such a"])

    teams.apply(replace(serves, state=OvnState.FAILED, why="disk full"))
    page.get_by_role("link", name="Overview").click()
    expect(page.locator(".event", has_text="cannot change overlay networks")).to_be_visible()
    page.get_by_role("link", name="overlay networks", exact=True).click()
    expect(card.get_by_role("status")).to_contain_text("failed to start: disk full")
    expect(card).not_to_contain_text("Served by")


def test_each_state_of_the_databases_has_words() -> None:
    states = {each.value for each in OvnState} - {"unknown"}

    assert entries("parts/events.js", "OVN_STATES") == states
    assert entries("pages/cluster/overlays.js", "WAITS") == states - {"serving"}


@pytest.mark.long
@pytest.mark.parametrize("path", ["/vms/web?tab=network", "/nodes/n1", "/cluster", NETWORKS])
def test_page_with_troubled_overlay_networks_has_no_barriers(
    teams: ServedWorld, open_page: Open, path: str
) -> None:
    teams.call(age_connection, teams.world, "web")
    teams.call(report_ovn, teams.world, "n1", replace(OVN, fault="ovn-controller does not run"))
    teams.apply(NoteOvnService(state=OvnState.TOO_NEW, replica="r1", release="25.03", why=""))

    assert barriers(open_in(open_page, teams, path, "acme")) == {}


@pytest.mark.long
def test_vm_joins_a_new_overlay_network_on_simulated_nodes(
    open_page: Open, expected: list[str]
) -> None:
    expected.append("409 for GET")  # The page asks the guest, in which no agent answers.
    with simulated_site() as site, site.client() as client:
        waits = {"Prefer": "wait=20"}
        page = open_page(site, NETWORKS, ignore_https_errors=True)
        form = page.get_by_role("dialog")
        page.get_by_role("button", name="Add network").click()
        form.get_by_label("Name", exact=True).fill("app")
        form.get_by_label(WAY).select_option("overlay")
        add(form)
        expect(page.get_by_role("row").filter(has_text="app")).to_contain_text("3 nodes")

        client.post("/vms/web-1/actions/stop", headers=waits).raise_for_status()
        page.goto(f"{site.url}/vms/web-1?tab=network")
        page.get_by_role("button", name="Add NIC").click()
        form.get_by_label("Network", exact=True).select_option("app")
        add(form)
        expect(page.get_by_role("rowheader")).to_have_text(["app (overlay)"])
        page.get_by_role("button", name="Start", exact=True).click()
        expect(page.locator(".page-head")).to_contain_text("Running")
        expect(page.locator(".band", has_text="overlay networks")).to_have_count(0)

        page.goto(f"{site.url}/cluster")
        expect(page.get_by_text("Served by")).to_be_visible()
        page.goto("about:blank")

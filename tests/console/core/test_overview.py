"""Tests the console's first page: what needs attention, and what each person sees of it."""

from __future__ import annotations

from playwright.sync_api import expect

from controlplane.commands.node.nodes import SetCordon
from controlplane.features.alerts.commands.alerts import ResolveAlerts
from shared.model import DEFAULT_TENANT
from shared.records.alerts import Alert, Silence
from shared.records.identity import Role
from tests.console.conftest import Open
from tests.console.samples.cell import ADA
from tests.console.served_world import ServedWorld

NOTHING = {"at": "2026-11-01T12:00:00Z", "items": []}


def end_alerts(cell: ServedWorld) -> None:
    ids = tuple(cell.call(lambda: [each.record.id for each in cell.world.state.all_of(Alert)]))
    cell.apply(ResolveAlerts(ids=ids, by=ADA))


def test_a_silent_node_leads_to_what_to_do(sights: ServedWorld, open_page: Open) -> None:
    page = open_page(sights, "/")
    finding = page.locator(".attention li", has_text="node n3: is silent")

    finding.get_by_text("See what to do").click()

    expect(page.locator(".trouble h2")).to_contain_text("n3 is silent since")


def test_events_are_told_as_they_happen(cell: ServedWorld, open_page: Open) -> None:
    page = open_page(cell, "/")
    expect(page.locator(".event").first).to_be_visible()
    node_id = cell.call(cell.world.state.node_id_by_name, "n1")
    assert node_id is not None

    cell.apply(SetCordon(node_id=node_id, cordoned=True, reason="new fans", by=ADA))

    expect(page.locator(".event").first).to_contain_text("n1 was cordoned: new fans · ada")


def test_an_alert_says_what_to_do_and_is_silenced(cell: ServedWorld, open_page: Open) -> None:
    page = open_page(cell, "/")
    alert = page.locator(".alerts li", has_text="Node n3 is silent")
    expect(alert).to_contain_text("docs/runbooks/node-silent.md")

    alert.get_by_role("button", name="Silence").click()
    dialog = page.get_by_role("dialog", name="Silence alert")
    dialog.get_by_label("Why, for others to see").fill("new switch")
    dialog.get_by_role("button", name="Silence").click()

    expect(alert).to_contain_text("Silenced until")
    (silence,) = cell.call(lambda: list(cell.world.state.all_of(Silence)))
    assert silence.record.match == {"rule": "node_silent", "node": "n3"}
    assert silence.record.comment == "new switch"
    alert.get_by_role("button", name="End silence").click()
    expect(alert.get_by_role("button", name="Silence", exact=True)).to_be_visible()


def test_alerts_come_and_go_by_themselves(cell: ServedWorld, open_page: Open) -> None:
    page = open_page(cell, "/")
    expect(page.locator(".alerts li")).to_have_count(2)

    end_alerts(cell)

    expect(page.locator(".alerts")).to_have_count(0)
    expect(page.locator(".event").first).to_contain_text("is over: ")


def test_overview_shows_one_line_when_nothing_is_wrong(cell: ServedWorld, open_page: Open) -> None:
    end_alerts(cell)
    page = open_page(cell, "/vms")
    page.route("**/api/v1/findings", lambda route: route.fulfill(json=NOTHING))

    page.get_by_role("link", name="Overview").click()

    expect(page.get_by_text("VMs are not as wanted yet.")).to_be_visible()
    expect(page.locator(".attention")).to_have_count(0)

    summary = page.evaluate("fetch('/api/v1/summary').then((answer) => answer.json())")
    summary["vms"] = {"total": 42, "by_phase": {"running": 41, "stopped": 1}, "waiting": 0}
    page.route("**/api/v1/summary", lambda route: route.fulfill(json=summary))
    page.reload()

    expect(page.get_by_text("All is well: 3 nodes heard, 42 VMs as wanted.")).to_be_visible()


def test_a_tenants_user_sees_no_nodes(cell: ServedWorld, open_page: Open) -> None:
    cookie = cell.user_cookie("ada", Role.VIEWER, DEFAULT_TENANT)

    page = open_page(cell, "/", cookie=cookie)

    expect(page.get_by_role("heading", name="VMs")).to_be_visible()
    expect(page.locator(".alerts")).to_have_count(0)
    expect(page.get_by_role("heading", name="Room")).to_have_count(0)
    expect(page.get_by_role("heading", name="Can we lose a node?")).to_have_count(0)


def test_the_first_step_of_a_new_cell_is_offered(empty_cell: ServedWorld, open_page: Open) -> None:
    page = open_page(empty_cell, "/")

    page.get_by_role("button", name="Let the first node in").click()

    expect(page.get_by_role("dialog", name="Let a node in")).to_be_visible()


def test_user_without_a_role_is_sent_to_an_administrator(
    cell: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    expected.append("403 for GET")
    page = open_page(cell, "/", cookie=cell.user_cookie("ada", None))

    expect(page.locator("main")).to_contain_text("Ask an administrator for one")

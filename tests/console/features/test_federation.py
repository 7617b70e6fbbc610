"""Two clusters are joined in the console, and a user works in both with one login."""

from __future__ import annotations

import json
import re

import pytest
from playwright.sync_api import expect

from tests.console.accessibility import barriers
from tests.console.browser import HEADLESS_SHELL, chromium
from tests.console.forms import press, row, submit
from tests.lab.link import wait_until
from tests.worlds.console.cells import key_pin, open_console
from tests.worlds.integration.declared import Team, simulated_cluster

PASSWORD = "a long password 1"
LIBRARY = "template: [{name: tiny, spec: {vcpus: 1, memory_mib: 64, boot: {kernel: tiny-kernel}}}]"


@pytest.fixture
def sites(tmp_path):
    with simulated_cluster() as berlin, simulated_cluster() as rome:
        admins = Team(berlin, tmp_path / "berlin"), Team(rome, tmp_path / "rome")
        for admin in admins:
            admin.write(LIBRARY)
            admin.apply()
            admin.run("vm", "create", f"{admin.directory.parent.name}-1", "--template", "tiny")
        yield admins


def test_cells_are_joined_listed_and_used(sites):
    berlin, rome = sites
    with chromium(key_pin(berlin), key_pin(rome), package=HEADLESS_SHELL) as browser:
        tokens = [{"token": admin.environ["NOVACRON_TOKEN"]} for admin in sites]
        member, member_faults = open_console(browser, rome, "/cells?tab=membership", tokens[1])
        press(member, "Create join token")
        submit(member, "Create", {"Add: Tenants to share": "default"})
        token = member.locator(".secret code").inner_text()

        hub, hub_faults = open_console(browser, berlin, "/cells", tokens[0])
        press(hub, "Join cell")
        names = {"Name of the cell": "rome", "Name of this cluster": "berlin"}
        submit(hub, "Join", {**names, "Join token": token, "Labels": "region=south"})
        expect(hub.get_by_text("count there up to operator")).to_be_visible()
        press(hub.get_by_role("dialog").last, "Join")
        expect(row(hub, "region=south")).to_contain_text("joined")

        berlin.run("api", "POST", "users", json.dumps({"name": "ada", "password": PASSWORD}))
        berlin.run("tenant", "set", "default", "--cells", "rome")
        berlin.run("user", "grant", "ada", "operator", "--all-cells")
        proof = {"user": "ada", "password": PASSWORD}
        page, faults = open_console(browser, berlin, "/cells?tab=all-vms", proof)
        expect(row(page, "berlin-1")).to_contain_text("Running")
        expect(row(page, "rome-1")).to_contain_text("Running")
        page.get_by_role("searchbox").fill("ome")
        expect(row(page, "berlin-1")).to_have_count(0)

        page.get_by_role("link", name="rome-1").click()
        expect(page.get_by_role("heading", name="rome-1")).to_be_visible()
        expect(page.get_by_label("Cell", exact=True).locator("option:checked")).to_have_text("rome")
        rome.run("vm", "stop", "rome-1")
        expect(page.locator(".page-head")).to_contain_text("Stopped")
        press(page, "Start")
        expect(page.locator(".page-head")).to_contain_text("Running")

        page.get_by_label("Cell", exact=True).select_option(label="berlin")
        page.get_by_role("link", name="Federation").click()
        press(page, "Create VM in any cell")
        submit(
            page,
            "Create",
            {"Name": "new", "Template": "tiny", "Labels of the cell": "region=south"},
        )
        expect(page.get_by_text("Create it in rome?")).to_be_visible()
        press(page.get_by_role("dialog").last, "Create")
        expect(page.get_by_role("heading", name="new", exact=True)).to_be_visible()
        assert "new" in rome.ids("vm")

        page.get_by_label("Cell", exact=True).select_option(label="berlin")
        page.get_by_role("link", name="Federation").click()
        expect(row(page, "region=south")).to_be_visible()
        assert barriers(page) == {}
        assert [*hub_faults.found(), *faults.found("screenshot"), *member_faults.found()] == []

        check_namesakes(page, berlin, rome)
        check_start_and_refusal(browser, hub, berlin)


def check_namesakes(page, berlin, rome):
    url = berlin.environ["NOVACRON_ENDPOINT"]
    berlin.run("vm", "create", "new", "--template", "tiny")
    page.goto(f"{url}/vms?cell=rome")
    address = page.get_by_role("link", name="new", exact=True).get_attribute("href")
    assert address == "/vms/new?cell=rome&tenant=default"

    tab = page.context.new_page()
    tab.goto(url + address)
    expect(tab.get_by_text(rome.ids("vm")["new"]).first).to_be_visible()
    command = "novacron --cell rome --tenant default vm show new"
    expect(tab.locator(".command")).to_have_attribute("title", command)
    assert rome.ids("vm")["new"] in rome.run(*command.split()[1:], "-o", "json")

    # The other tab holds the event stream of Rome.
    page.goto(f"{url}/vms/new")
    expect(page.get_by_role("link", name="Open in tenant default, cell rome")).to_be_visible()
    page.get_by_role("link", name="Open in tenant default, cell berlin").click()
    expect(page.get_by_text(berlin.ids("vm")["new"]).first).to_be_visible()
    expect(page.locator(".page-head")).to_contain_text("tenant default · cell berlin")
    berlin.run("vm", "stop", "new")
    expect(page.locator(".page-head")).to_contain_text("Stopped")
    tab.close()


def check_start_and_refusal(browser, hub, berlin):
    berlin.run("api", "POST", "users", json.dumps({"name": "rita", "password": PASSWORD}))
    berlin.run("user", "grant", "rita", "viewer", "--cell", "rome")
    rita = {"user": "rita", "password": PASSWORD}
    page, _ = open_console(browser, berlin, "/vms", rita)
    # Rome refuses her until it has got her account.
    wait_until(lambda: shows_after_reload(page, "rome-1"), "her role in Rome")
    expect(page).to_have_url(re.compile(r"/vms\?cell=rome$"))

    hub.reload()
    hub.get_by_label("Cell", exact=True).select_option(label="rome")
    expect(hub.get_by_role("alert")).to_contain_text("has no role in cell rome")


def shows_after_reload(page, name):
    page.reload()
    link = page.get_by_role("link", name=name)
    expect(link.or_(page.get_by_role("alert")).first).to_be_visible()
    return link.is_visible()

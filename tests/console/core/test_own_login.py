"""Tests what people of identity providers do with their own login: add it, pass it on, end it."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any

import pyotp
import pytest
from playwright.sync_api import Locator, Page, expect

from controlplane.api.auth import COOKIE
from controlplane.api.route import BASE
from tests.console.accessibility import barriers
from tests.console.conftest import Open
from tests.console.samples.providers import ask, login_page, own_url_is, sign_on
from tests.console.served_world import ServedWorld
from tests.sign_on.own_provider import ISSUER

PASSWORD = "correct horse battery"
ACCOUNT = "/access?tab=me"


def choose(page: Page, person: str, item: str) -> None:
    page.get_by_role("button", name=person, exact=True).click()
    page.get_by_role("menuitem", name=item).click()


def signed_on(site: ServedWorld, open_page: Open, path: str = ACCOUNT) -> Page:
    page = login_page(site, open_page, path)
    sign_on(page, "ada")
    return page


def log_in(page: Page, name: str, password: str) -> None:
    page.get_by_label("Name").fill(name)
    page.get_by_label("Password").fill(password)
    page.keyboard.press("Enter")


def adding_login(site: ServedWorld, open_page: Open) -> tuple[Page, Locator]:
    """Return the page of eve, who has a password, and her form for a login with that filled in."""
    ask(site, "POST", "/users", {"name": "eve", "password": PASSWORD})
    ask(site, "POST", "/users/eve/actions/grant", {"role": "viewer"})
    page = login_page(site, open_page, ACCOUNT)
    log_in(page, "eve", PASSWORD)
    page.get_by_role("button", name="Add login").click()
    form = page.get_by_role("dialog")
    form.get_by_label("Current NovaCron password").fill(PASSWORD)
    return page, form


def has_cookie(page: Page) -> bool:
    return any(each["name"] == COOKIE and each["value"] for each in page.context.cookies())


def test_a_person_logs_a_terminal_in_and_logs_out_at_the_provider_too(
    site: ServedWorld, open_page: Open
) -> None:
    page = signed_on(site, open_page)
    dialog = page.get_by_role("dialog")

    choose(page, "ada", "Log in from a terminal")
    *command, code = dialog.locator("code").inner_text().split()
    assert command == ["novacron", "login", "--endpoint", site.url, "--terminal-code"]
    assert ask(site, "POST", "/sessions", {"terminal_code": code})["user_name"] == "ada"
    dialog.get_by_role("button", name="Done").click()

    choose(page, "ada", "Log out")
    dialog.get_by_role("button", name="Also log out of company").click()
    page.wait_for_url(f"{ISSUER}/logout?*")
    assert not has_cookie(page)


@pytest.mark.long
@pytest.mark.parametrize("fault", ["silent", "refuses"])
def test_a_provider_that_is_away_keeps_nobody_logged_in(
    site: ServedWorld, open_page: Open, expected: list[str], fault: str
) -> None:
    expected.append("422 for GET")
    problem = {"code": "provider_failed", "detail": "company does not answer"}

    def answer(route: Any) -> None:
        if fault == "refuses":
            route.fulfill(status=422, json=problem)

    page = signed_on(site, open_page)
    page.route("**/me/provider-logout", answer)

    choose(page, "ada", "Log out")
    expect(page.get_by_role("button", name="Also log out of company")).to_be_disabled()
    expect(page.get_by_role("alert")).to_have_count(int(fault == "refuses"))
    assert barriers(page) == {}
    page.get_by_role("button", name="NovaCron only").click()

    expect(page.get_by_role("button", name="Log in with company")).to_be_visible()
    assert not has_cookie(page)


@pytest.mark.long
def test_a_login_is_added_and_the_password_ends(site: ServedWorld, open_page: Open) -> None:
    page, form = adding_login(site, open_page)

    form.get_by_role("button", name="Add").click()
    page.get_by_role("link", name="bob", exact=True).click()

    expect(page.get_by_role("region", name="Logins")).to_contain_text("sub-bob")
    expect(page.get_by_role("heading", name="eve")).to_be_visible()
    expect(page.get_by_role("button", name="Change password")).to_have_count(0)
    expect(page.get_by_role("button", name="Enable 2FA")).to_have_count(0)
    assert not ask(site, "GET", "/users/eve")["has_password"]


@pytest.mark.long
@pytest.mark.parametrize("keeps", [True, False])
def test_a_login_of_a_directory_is_added(
    site: ServedWorld, open_page: Open, expected: list[str], keeps: bool
) -> None:
    expected.append("401 for POST")
    page, form = adding_login(site, open_page)
    form.get_by_label("Provider").select_option("office")
    form.get_by_label("Keep this password").set_checked(keeps)
    form.get_by_label("Directory user name").fill("bob")
    form.get_by_label("Directory password").fill("a wrong one")
    form.get_by_role("button", name="Add").click()
    expect(form.get_by_role("alert")).to_contain_text("password is incorrect")

    form.get_by_label("Directory password").fill("bob's own")
    form.get_by_role("button", name="Add").click()

    expect(page.get_by_role("region", name="Logins")).to_contain_text("guid-bob")
    expect(page.get_by_role("button", name="Change password")).to_have_count(int(keeps))
    expect(page.get_by_role("region", name="Sessions")).to_contain_text("current")
    assert ask(site, "GET", "/users/eve")["has_password"] is keeps


@pytest.mark.long
def test_a_login_is_not_added_at_another_origin(site: ServedWorld, open_page: Open) -> None:
    own_url_is(site, "https://cloud.example.test")
    page, form = adding_login(site, open_page)

    form.get_by_role("button", name="Add").click()

    expect(form.get_by_role("alert")).to_contain_text("redirects to https://cloud.example.test")
    expect(page).to_have_url(site.url + ACCOUNT)


@pytest.mark.long
def test_a_person_of_a_directory_adds_a_second_factor_and_needs_it(
    site: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    expected.append("401 for POST")
    page = login_page(site, open_page, ACCOUNT)
    form = page.get_by_role("dialog")
    page.get_by_label("Realm").select_option("office")
    log_in(page, "ada", "ada's own")
    page.get_by_role("button", name="Enable 2FA").click()
    secret = form.locator("code").inner_text()
    form.get_by_label("Authenticator code").fill(pyotp.TOTP(secret).now())
    form.get_by_role("button", name="Confirm").click()
    expect(form.get_by_role("heading")).to_have_text("Your recovery codes")
    recovery_code = form.locator("code").inner_text().splitlines()[0]
    form.get_by_role("button", name="Done").click()

    choose(page, "ada", "Log out")
    log_in(page, "ada", "ada's own")
    page.get_by_label("Authenticator code").fill(recovery_code)
    page.keyboard.press("Enter")

    expect(page.get_by_role("button", name="Disable 2FA")).to_be_visible()


@pytest.mark.long
def test_a_key_of_a_providers_person_says_when_it_stops(site: ServedWorld, open_page: Open) -> None:
    page = signed_on(site, open_page, "/access?tab=keys")
    page.get_by_role("button", name="Add API key").click()
    form = page.get_by_role("dialog")
    form.get_by_label("Name").fill("nightly")
    form.get_by_role("button", name="Add").click()
    form.get_by_role("button", name="Done").click()
    row = page.get_by_role("row").filter(has_text="nightly")
    expect(row).to_contain_text("without a new SSO login")

    page.clock.set_fixed_time(datetime.now(UTC) + timedelta(days=31))
    page.reload()

    expect(row).to_contain_text("suspended until the owner's next SSO login")


@pytest.mark.long
def test_the_pages_of_accounts_work_with_the_answers_of_release_0_5(
    site: ServedWorld, open_page: Open
) -> None:
    ask(site, "POST", "/users", {"name": "eve", "password": PASSWORD})
    ask(site, "POST", "/users/eve/actions/grant", {"role": "cluster-admin"})
    me = {"id": "user-1", "name": "eve", "kind": "user", "tenants": [], "second_factor": False}
    known = ask(site, "GET", "/me")["permissions"]
    new = ("logins", "group_roles", "public_url", "trusted_proxies")
    users, settings = ask(site, "GET", "/users"), ask(site, "GET", "/cluster/settings")
    for view in (*users["items"], settings):
        for name in new:
            view.pop(name, None)
    answers = {
        "/me": {**me, "permissions": [each for each in known if "provider" not in each]},
        "/users?*": users,
        "/cluster/settings": settings,
    }
    page = open_page(site, "/login")
    for path, body in answers.items():
        page.route(f"**{BASE}{path}", lambda route, _, body=body: route.fulfill(json=body))

    page.goto(site.url + ACCOUNT)
    expect(page.get_by_role("button", name="Change password")).to_be_visible()
    expect(page.get_by_role("link", name="Identity providers")).to_have_count(0)
    page.get_by_role("link", name="Users").click()
    expect(page.get_by_role("row").filter(has_text="eve")).to_contain_text("password")
    page.goto(f"{site.url}/cluster?tab=settings")
    expect(page.get_by_role("heading", name="Timeouts and limits")).to_be_visible()
    expect(page.get_by_role("heading", name="Public URL and proxies")).to_have_count(0)

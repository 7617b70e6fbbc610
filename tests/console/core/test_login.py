"""Tests the login page with identity providers: the code flow, and the form of a directory."""

from __future__ import annotations

import logging
from pathlib import Path
from urllib.parse import parse_qsl, urlencode, urlsplit

import pytest
from playwright.sync_api import expect

from controlplane.api.auth import COOKIE
from tests.console.conftest import Open
from tests.console.samples.providers import (
    add_providers,
    ask,
    login_page,
    own_url_is,
    play_provider,
    sign_on,
)
from tests.console.served_world import ServedWorld, furnished
from tests.sign_on.own_provider import ISSUER

HANDLES = "() => Object.keys(localStorage).filter((key) => key.startsWith('novacron-sign-on:'))"
PASSWORD = "correct horse battery"


def test_a_sign_on_ends_on_the_page_where_it_began_and_leaks_no_code(
    site: ServedWorld, open_page: Open, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, logger="access")
    page = login_page(site, open_page, "/vms?q=web")
    referers: set[str] = set()
    page.on("request", lambda request: referers.add(request.headers.get("referer", "")))

    sign_on(page, "ada")

    expect(page.get_by_role("heading", name="VMs")).to_be_visible()
    expect(page).to_have_url(f"{site.url}/vms?q=web&tenant=default")
    (cookie,) = (each for each in page.context.cookies() if each["name"] == COOKIE)
    assert cookie["sameSite"] == "Strict"
    assert page.evaluate(HANDLES) == []
    assert f"{site.url}/" in referers
    assert [each for each in referers if "code=" in each] == []
    assert "/sessions" in caplog.text
    assert "code-" not in caplog.text


def test_a_person_without_a_role_reads_the_groups_and_the_way_out(
    site: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    expected.append("401 for POST")
    page = login_page(site, open_page)
    page.get_by_role("button", name="Log in with company").click()
    way_back = page.get_by_role("link", name="bob").get_attribute("href") or ""

    page.goto(way_back)
    expect(page.get_by_role("alert")).to_contain_text("your groups staff have none")
    expect(page.get_by_role("alert")).to_contain_text("user create USER --login company:sub-bob")
    expect(page).to_have_url(f"{site.url}/login")

    page.goto(way_back)
    expect(page.get_by_role("alert")).to_contain_text("This SSO login has expired")
    assert site.world.provider.calls.count("/token") == 1


@pytest.mark.long
def test_a_providers_error_is_shown_only_for_an_own_state(
    site: ServedWorld, open_page: Open
) -> None:
    page = login_page(site, open_page)
    page.evaluate(
        "localStorage.setItem('novacron-sign-on:old', JSON.stringify({expiresAt: '2020-01-01'}))"
    )
    page.get_by_role("button", name="Log in with company").click()
    page.wait_for_url(f"{ISSUER}/**")
    state = dict(parse_qsl(urlsplit(page.url).query))["state"]
    error = {"error": "access_denied", "error_description": "Call 555-0100"}

    page.goto(f"{site.url}/login?{urlencode({**error, 'state': 'foreign'})}")
    expect(page.get_by_role("alert")).to_contain_text("was started in another browser")
    expect(page.get_by_role("alert")).not_to_contain_text("555")
    assert page.evaluate(HANDLES) == [f"novacron-sign-on:{state}"]

    page.goto(f"{site.url}/login?{urlencode({**error, 'state': state})}")
    expect(page.get_by_role("alert")).to_contain_text("(access_denied): Call 555-0100")


@pytest.mark.long
def test_a_provider_that_is_away_is_named_with_the_cause(
    site: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    expected.append("422 for POST")
    site.world.provider.away = "the connection was refused"
    page = login_page(site, open_page)

    page.get_by_role("button", name="Log in with company").click()

    expect(page.get_by_role("alert")).to_contain_text("connection was refused")


@pytest.mark.long
def test_a_sign_on_goes_on_at_the_origin_to_which_the_provider_returns(
    site: ServedWorld, open_page: Open, certificate: Path
) -> None:
    with furnished(certificate, lambda _: None) as other:
        add_providers(other)
        own_url_is(other, site.url)
        page = open_page(other, "/vms?q=web", cookie="")
        play_provider(site, page)

        sign_on(page, "ada")

        expect(page.get_by_role("heading", name="VMs")).to_be_visible()
        expect(page).to_have_url(f"{site.url}/vms?q=web&tenant=default")


@pytest.mark.long
def test_origins_that_name_each_other_send_a_browser_on_only_once(
    site: ServedWorld, open_page: Open, certificate: Path
) -> None:
    with furnished(certificate, lambda _: None) as other:
        add_providers(other)
        own_url_is(other, site.url)
        own_url_is(site, other.url)
        page = login_page(other, open_page)

        page.get_by_role("button", name="Log in with company").click()

        expect(page.get_by_role("alert")).to_contain_text(f"redirects to {other.url}")
        expect(page).to_have_url(f"{site.url}/login")


@pytest.mark.long
@pytest.mark.parametrize("after", ["//elsewhere.test", "/\\elsewhere.test", "https://a.test/"])
def test_a_sign_on_ends_on_a_page_of_the_console(
    site: ServedWorld, open_page: Open, after: str
) -> None:
    page = login_page(site, open_page)
    page.goto(f"{site.url}/login?{urlencode({'provider': 'company', 'next': after})}")

    page.get_by_role("link", name="ada").click()

    expect(page).to_have_url(f"{site.url}/")


def test_a_password_goes_only_where_it_was_typed_for(
    site: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    expected.append("401 for POST")
    page = login_page(site, open_page, "/vms")
    page.get_by_label("Name").fill("ada")
    page.get_by_label("Password").fill("ada's own")
    page.keyboard.press("Enter")
    expect(page.get_by_role("alert")).to_contain_text("The user name or password is incorrect")
    assert site.world.provider.calls == []

    page.get_by_label("Realm").select_option("office")
    expect(page.get_by_label("Password at office")).to_have_value("")

    page.reload()
    page.get_by_label("Name at office").fill("ada")
    page.get_by_label("Password at office").fill("ada's own")
    page.keyboard.press("Enter")
    expect(page.get_by_role("heading", name="VMs")).to_be_visible()


@pytest.mark.long
def test_a_password_logs_in_at_a_replica_without_login_options(
    site: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    expected.append("404 for GET")
    ask(site, "POST", "/users", {"name": "eve", "password": PASSWORD})
    ask(site, "POST", "/users/eve/actions/grant", {"role": "viewer"})
    page = login_page(site, open_page, "/vms")
    page.route("**/login-options", lambda route: route.fulfill(status=404, json={}))
    with page.expect_response(lambda response: response.status == 404):
        page.reload()

    page.get_by_label("Name").fill("eve")
    page.get_by_label("Password").fill(PASSWORD)
    expect(page.get_by_role("alert")).to_have_count(0)
    page.keyboard.press("Enter")

    expect(page.get_by_role("heading", name="VMs")).to_be_visible()

"""Tests the login page with identity providers: the code flow, and the form of a directory."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import parse_qsl, urlencode, urlsplit

import pytest
from msgspec.structs import replace
from playwright.sync_api import Page, Request, expect

from controlplane.api.auth import COOKIE
from tests.console.conftest import Open
from tests.console.sample_providers import add_providers, ask, play_provider, sign_on
from tests.console.served_world import ServedWorld, furnished
from tests.sign_on.own_provider import ISSUER

HANDLES = "() => Object.keys(localStorage).filter((key) => key.startsWith('novacron-sign-on:'))"
PASSWORD = "correct horse battery"


@pytest.fixture
def cell(certificate: Path, expected: list[str]) -> Iterator[ServedWorld]:
    """Return a cell that has nothing but providers."""
    # Without a cookie the console asks who is there.
    expected.append("401 for GET")
    with furnished(certificate, lambda _: None) as served:
        add_providers(served)
        yield served


def login_page(cell: ServedWorld, open_page: Open, path: str = "/login") -> Page:
    page = open_page(cell, path, cookie="")
    play_provider(cell, page)
    return page


def own_url_is(cell: ServedWorld, url: str) -> None:
    """Let a replica take another address for its own, as it does behind a virtual IP."""
    cell.stop()
    context = cell.world.context
    cell.world.context = replace(context, consoles=replace(context.consoles, url=url))
    cell.start()


def test_a_sign_on_ends_on_the_page_where_it_began_and_leaks_no_code(
    cell: ServedWorld, open_page: Open, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, logger="access")
    page = login_page(cell, open_page, "/vms?q=web")
    requests: list[Request] = []
    page.on("request", lambda request: requests.append(request))

    sign_on(page, "ada")

    expect(page.get_by_role("heading", name="VMs")).to_be_visible()
    expect(page).to_have_url(f"{cell.url}/vms?q=web")
    (cookie,) = (each for each in page.context.cookies() if each["name"] == COOKIE)
    assert cookie["sameSite"] == "Strict"
    assert page.evaluate(HANDLES) == []
    referers = {each.headers.get("referer", "") for each in requests}
    assert [each for each in referers if "code=" in each] == []
    assert "/sessions" in caplog.text
    assert "code-" not in caplog.text


def test_a_person_without_a_role_reads_the_groups_and_the_way_out(
    cell: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    expected.append("401 for POST")
    page = login_page(cell, open_page)
    page.get_by_role("button", name="Log in with company").click()
    way_back = page.get_by_role("link", name="bob").get_attribute("href") or ""

    page.goto(way_back)
    expect(page.get_by_role("alert")).to_contain_text("your groups staff have none")
    expect(page.get_by_role("alert")).to_contain_text("user create USER --login company:sub-bob")
    expect(page).to_have_url(f"{cell.url}/login")

    page.goto(way_back)
    expect(page.get_by_role("alert")).to_contain_text("This sign-on is over")
    assert cell.world.provider.calls.count("/token") == 1


@pytest.mark.long
def test_a_providers_error_is_shown_only_for_an_own_state(
    cell: ServedWorld, open_page: Open
) -> None:
    page = login_page(cell, open_page)
    page.evaluate(
        "localStorage.setItem('novacron-sign-on:old', JSON.stringify({expiresAt: '2020-01-01'}))"
    )
    page.get_by_role("button", name="Log in with company").click()
    page.wait_for_url(f"{ISSUER}/**")
    state = dict(parse_qsl(urlsplit(page.url).query))["state"]
    error = {"error": "access_denied", "error_description": "Call 555-0100"}

    page.goto(f"{cell.url}/login?{urlencode({**error, 'state': 'foreign'})}")
    expect(page.get_by_role("alert")).to_contain_text("was begun in another browser")
    expect(page.get_by_role("alert")).not_to_contain_text("555")
    assert page.evaluate(HANDLES) == [f"novacron-sign-on:{state}"]

    page.goto(f"{cell.url}/login?{urlencode({**error, 'state': state})}")
    expect(page.get_by_role("alert")).to_contain_text("(access_denied): Call 555-0100")


@pytest.mark.long
def test_a_provider_that_is_away_is_named_with_the_cause(
    cell: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    expected.append("422 for POST")
    cell.world.provider.away = "the connection was refused"
    page = login_page(cell, open_page)

    page.get_by_role("button", name="Log in with company").click()

    expect(page.get_by_role("alert")).to_contain_text("connection was refused")


@pytest.mark.long
def test_a_sign_on_goes_on_at_the_origin_to_which_the_provider_returns(
    cell: ServedWorld, open_page: Open, certificate: Path
) -> None:
    with furnished(certificate, lambda _: None) as other:
        add_providers(other)
        own_url_is(other, cell.url)
        page = open_page(other, "/vms?q=web", cookie="")
        play_provider(cell, page)

        sign_on(page, "ada")

        expect(page.get_by_role("heading", name="VMs")).to_be_visible()
        expect(page).to_have_url(f"{cell.url}/vms?q=web")


@pytest.mark.long
def test_origins_that_name_each_other_send_a_browser_on_only_once(
    cell: ServedWorld, open_page: Open, certificate: Path
) -> None:
    with furnished(certificate, lambda _: None) as other:
        add_providers(other)
        own_url_is(other, cell.url)
        own_url_is(cell, other.url)
        page = login_page(other, open_page)

        page.get_by_role("button", name="Log in with company").click()

        expect(page.get_by_role("alert")).to_contain_text(f"would send you back to {other.url}")
        expect(page).to_have_url(f"{cell.url}/login")


@pytest.mark.long
@pytest.mark.parametrize("after", ["//elsewhere.test", "/\\elsewhere.test", "https://a.test/"])
def test_a_sign_on_ends_on_a_page_of_the_console(
    cell: ServedWorld, open_page: Open, after: str
) -> None:
    page = login_page(cell, open_page)
    page.goto(f"{cell.url}/login?{urlencode({'provider': 'company', 'next': after})}")

    page.get_by_role("link", name="ada").click()

    expect(page).to_have_url(f"{cell.url}/")


def test_a_password_goes_only_where_it_was_typed_for(
    cell: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    expected.append("401 for POST")
    page = login_page(cell, open_page, "/vms")
    page.get_by_label("Name").fill("ada")
    page.get_by_label("Password").fill("ada's own")
    page.keyboard.press("Enter")
    expect(page.get_by_role("alert")).to_contain_text("The name or the password is wrong")
    assert cell.world.provider.calls == []

    page.get_by_label("Account of").select_option("office")
    expect(page.get_by_label("Password at office")).to_have_value("")

    page.reload()
    page.get_by_label("Name at office").fill("ada")
    page.get_by_label("Password at office").fill("ada's own")
    page.keyboard.press("Enter")
    expect(page.get_by_role("heading", name="VMs")).to_be_visible()


@pytest.mark.long
def test_a_password_logs_in_at_a_replica_without_login_options(
    cell: ServedWorld, open_page: Open, expected: list[str]
) -> None:
    expected.append("404 for GET")
    ask(cell, "POST", "/users", {"name": "eve", "password": PASSWORD})
    ask(cell, "POST", "/users/eve/actions/grant", {"role": "viewer"})
    page = login_page(cell, open_page, "/vms")
    page.route("**/login-options", lambda route: route.fulfill(status=404, json={}))
    with page.expect_response(lambda response: response.status == 404):
        page.reload()

    page.get_by_label("Name").fill("eve")
    page.get_by_label("Password").fill(PASSWORD)
    expect(page.get_by_role("alert")).to_have_count(0)
    page.keyboard.press("Enter")

    expect(page.get_by_role("heading", name="VMs")).to_be_visible()

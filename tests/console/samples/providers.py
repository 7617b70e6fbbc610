"""Gives a served cell the tests' own identity provider, and plays that provider's pages."""

from __future__ import annotations

import html
from collections.abc import Callable
from typing import Any

from msgspec.structs import replace
from playwright.sync_api import Page, Route

from controlplane.api.route import BASE
from controlplane.services.identity.signing import PRIVATE_BYTES, new_signing_key
from tests.console.served_world import ServedWorld
from tests.sign_on.own_provider import COMPANY, ISSUER, OFFICE
from tests.worlds.api.world import BORN


def ask(cell: ServedWorld, method: str, path: str, body: object = None) -> Any:
    """Send a request as the cell's first administrator; return the body of its success."""

    async def send() -> Any:
        async with cell.world.client() as client:
            answer = await client.request(method, BASE + path, json=body)
        assert answer.is_success, answer.text
        return answer.json()

    return cell.wait_for(send)


def add_providers(cell: ServedWorld) -> None:
    """Add the provider company and the directory office; their group ops operates in default."""
    for provider in (COMPANY, OFFICE):
        ask(cell, "POST", "/identity-providers", provider)
        rule = {"group": "ops", "role": "operator", "tenant": "default"}
        ask(cell, "POST", f"/identity-providers/{provider['name']}/actions/grant", rule)


def add_signing_key(cell: ServedWorld) -> None:
    """Let a cell make access tokens, which the login of a terminal needs."""
    world = cell.world
    assert world.context.encryptor is not None
    key = new_signing_key("signing-key-1", bytes(PRIVATE_BYTES), world.context.encryptor, BORN)
    cell.call(world.state.put, key, world.state.revision)


def own_url_is(cell: ServedWorld, url: str) -> None:
    """Let a replica take another address for its own, as it does behind a virtual IP."""
    cell.stop()
    context = cell.world.context
    cell.world.context = replace(context, consoles=replace(context.consoles, url=url))
    cell.start()


def play_provider(cell: ServedWorld, page: Page) -> None:
    """Answer a browser at the provider's site, with a link back for each person."""
    provider = cell.world.provider

    def answer(route: Route) -> None:
        url = route.request.url
        people = list(provider.groups) if url.startswith(f"{ISSUER}/authorize") else []
        ways = {person: cell.call(provider.way_back, url, person) for person in people}
        links = "".join(f'<a href="{html.escape(way)}">{name}</a> ' for name, way in ways.items())
        route.fulfill(content_type="text/html", body=f"<h1>The provider</h1>{links}")

    page.context.route(f"{ISSUER}/**", answer)


def login_page(cell: ServedWorld, open_page: Callable[..., Page], path: str = "/login") -> Page:
    """Open a page without a cookie, in a browser that reaches the provider."""
    page = open_page(cell, path, cookie="")
    play_provider(cell, page)
    return page


def sign_on(page: Page, person: str) -> None:
    """Go from the login page to the provider, and back as a person."""
    page.get_by_role("button", name="Log in with company").click()
    page.get_by_role("link", name=person, exact=True).click()

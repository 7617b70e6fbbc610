"""Gives a served cell the tests' own identity provider, and plays that provider's pages."""

from __future__ import annotations

import html
from typing import Any

from playwright.sync_api import Page, Route

from controlplane.api.route import BASE
from tests.console.served_world import ServedWorld
from tests.sign_on.own_provider import COMPANY, ISSUER, OFFICE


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


def sign_on(page: Page, person: str) -> None:
    """Go from the login page to the provider, and back as a person."""
    page.get_by_role("button", name="Log in with company").click()
    page.get_by_role("link", name=person, exact=True).click()

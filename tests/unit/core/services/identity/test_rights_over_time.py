"""Tests what becomes of the rights of a provider's people when time passes and nobody acts."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.commands.identity.logins import ForgetLogins
from tests.sign_on.own_provider import COMPANY, OFFICE
from tests.worlds.api.logins import API, PASSWORD, Logins
from tests.worlds.api.tenant_world import key_id_of


class Company(Logins):
    """The user ada has a password; the groups ops of company and staff of office have roles."""

    async def post(self, token: str | None, path: str, **body: Any) -> Any:
        async with self.client(token=token) as client:
            answer = await client.post(f"{API}{path}", json=body)
        assert answer.is_success, answer.text
        return answer.json()

    async def sign_on(self, person: str, token: str | None = None, **more: Any) -> str:
        """Sign on at company, or join it to the account of a token; return an access token."""
        path = "/sign-ons" if token is None else "/me/actions/add-login"
        begun = await self.post(token, path, provider="company", **more)
        self.provider.confirm(begun["user_code"], person)
        session = await self.post(None, "/sessions", sign_on={"handle": begun["handle"]})
        return str(session["access_token"])

    def end_root_key(self) -> None:
        """Let the last credential of a cluster-admin without a provider end by itself."""
        root = self.state.api_keys[key_id_of(self.token)].record
        self.state.put(replace(root, expires_at=self.clock.now()), self.state.revision)


@pytest.fixture
async def world() -> Company:
    made = Company()
    await made.begin()
    for provider in (COMPANY, OFFICE):
        await made.post("", "/identity-providers", **provider)
    grant = "/identity-providers/{}/actions/grant"
    await made.post("", grant.format("company"), group="ops", role="cluster-admin")
    await made.post("", grant.format("office"), group="staff", role="viewer", tenant="default")
    return made


async def test_sign_ons_at_one_provider_do_not_keep_the_groups_of_another(world: Company) -> None:
    at_office = {"user": "ada", "password": world.provider.passwords["ada"]}
    token = await world.sign_on("ada")
    begun = await world.post(token, "/me/actions/add-login", provider="office")
    await world.post(None, "/sessions", sign_on={"handle": begun["handle"]}, **at_office)
    world.clock.at += timedelta(days=31)
    while world.apply(ForgetLogins()):
        pass
    await world.rotate()
    session = await world.post(None, "/sessions", provider="office", **at_office)
    assert (await world.get(session["access_token"])).json()["cluster_role"] is None


async def test_an_admin_by_group_can_disable_users_after_the_last_key_has_ended(
    world: Company,
) -> None:
    token = await world.sign_on("ada")
    world.end_root_key()
    await world.post(token, "/users", name="eve")
    async with world.client(token=token) as admin:
        assert (await admin.patch(f"{API}/users/ada", json={"disabled": True})).status_code == 200
        assert (await admin.delete(f"{API}/users/eve")).status_code == 200
        assert (await admin.delete(f"{API}/api-keys/{key_id_of(world.token)}")).status_code == 200


async def test_joining_ends_an_operators_password_after_the_last_key_has_ended(
    world: Company,
) -> None:
    world.end_root_key()
    own = (await world.log_in()).json()["access_token"]
    await world.sign_on("bob", own, password=PASSWORD)
    assert (await world.log_in()).status_code == 401


async def test_an_old_session_without_a_password_cannot_add_a_login(world: Company) -> None:
    token = await world.sign_on("ada")
    world.clock.at += timedelta(minutes=6)
    await world.sign_on("ada")  # in another terminal
    async with world.client(token=token) as client:
        answer = await client.post(f"{API}/me/actions/add-login", json={"provider": "office"})
    assert (answer.status_code, "sign on again" in answer.text) == (403, True)
    await world.post(await world.sign_on("ada"), "/me/actions/add-login", provider="office")

"""Tests that disabling an account ends its sessions for good."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from controlplane.commands.identity import accounts
from shared.records.identity import Session
from tests.worlds.api.logins import PASSWORD
from tests.worlds.features.sign_on_world import Company, refusal, secret_in

ADA = "/users/ada"


@pytest.fixture
async def world():
    made = await Company().begin()
    await made.admin("POST", "/users", {"name": "ada", "password": PASSWORD})
    await made.admin("POST", f"{ADA}/actions/grant", {"role": "viewer", "tenant": "default"})
    return made


async def test_enabling_brings_back_keys_but_no_session(world):
    login = (await world.log_in()).json()
    key = await world.key_of(login["access_token"])
    link = (await world.send("POST", "/login-links", {}, key)).json()["url"].partition("=")[2]
    browser = secret_in(await world.send("POST", "/sessions", {"link": link, "browser": True}))

    await world.admin("PATCH", ADA, {"disabled": True})
    assert world.state.count(Session) == 0
    await world.admin("PATCH", ADA, {"disabled": False})

    works = [await world.may(token) for token in (key, login["access_token"], browser)]
    assert works == [True, False, False]
    assert (await world.renew(login["refresh_token"])).status_code == 401


async def test_enabling_ends_the_sessions_that_release_0_6_has_left(world):
    token = (await world.log_in()).json()["access_token"]
    await world.admin("PATCH", ADA, {"disabled": False})
    assert await world.may(token)
    world.state.put(replace(world.users()["ada"], disabled=True), world.state.revision)

    await world.admin("PATCH", ADA, {"disabled": False})

    assert not await world.may(token)


async def test_enabling_waits_for_more_sessions_than_one_transaction_ends(world, monkeypatch):
    monkeypatch.setattr(accounts, "FORGET_MAX", 1)
    for _ in range(3):
        await world.log_in()
    await world.admin("PATCH", ADA, {"disabled": True})

    early = await world.send("PATCH", ADA, {"disabled": False}, "")
    world.forget()

    assert "try again in a minute" in refusal(early)[1]
    assert world.state.count(Session) == 0
    assert not (await world.admin("PATCH", ADA, {"disabled": False}))["disabled"]

"""Tests that logins and their ends hold on every replica, wherever they were made."""

from __future__ import annotations

import time
from contextlib import AsyncExitStack
from typing import Any

import pytest

from controlplane.store.freshness import LIMIT_S
from tests.integration.replica_api import Api, until
from tests.integration.world import World
from tests.worlds.integration.two_replicas import follower

pytestmark = pytest.mark.etcd

PASSWORD = "correct horse battery staple"


async def test_a_login_of_one_replica_holds_on_the_other_until_it_ends(world: World) -> None:
    async with follower(world) as (second, admin), AsyncExitStack() as stack:
        user = await _sent(admin, "POST", "/users", {"name": "user-1", "password": PASSWORD})
        grant = {"role": "viewer", "tenant": "default"}
        await _sent(admin, "POST", f"/users/{user['id']}/actions/grant", grant)
        for url in (second.api_url, world.replica.api_url):
            stranger = await stack.enter_async_context(Api(url, world.cell, None))
            login = {"user": "user-1", "password": PASSWORD}
            token = (await _sent(stranger, "POST", "/sessions", login))["access_token"]
            both = [
                await stack.enter_async_context(Api(each, world.cell, token))
                for each in (second.api_url, world.replica.api_url)
            ]
            for api in both:
                await _sent(api, "GET", "/vms")
            await _sent(both[0], "DELETE", "/sessions/current")
            await _refused(both, 401)


async def test_revoked_role_or_deleted_user_is_refused_on_both_replicas(world: World) -> None:
    async with follower(world) as (second, admin), AsyncExitStack() as stack:
        user = await _sent(admin, "POST", "/users", {"name": "user-1", "password": PASSWORD})
        role = {"tenant": "default"}
        path = f"/users/{user['id']}"
        await _sent(admin, "POST", f"{path}/actions/grant", {**role, "role": "viewer"})
        stranger = await stack.enter_async_context(Api(second.api_url, world.cell, None))
        login = {"user": "user-1", "password": PASSWORD}
        token = (await _sent(stranger, "POST", "/sessions", login))["access_token"]
        both = [
            await stack.enter_async_context(Api(each, world.cell, token))
            for each in (second.api_url, world.replica.api_url)
        ]
        for api in both:
            await _sent(api, "GET", "/vms")
        await _sent(world.api, "POST", f"{path}/actions/revoke", role)
        await _refused(both, 403)
        await _sent(world.api, "DELETE", path)
        await _refused(both, 401)


async def _sent(api: Api, method: str, path: str, body: Any = None) -> Any:
    """Return the answer to a request, which must succeed at once."""
    answer = await api.send(method, f"/api/v1{path}", body)
    assert answer.is_success, answer.text
    return answer.json()


async def _refused(clients: list[Api], status: int) -> None:
    """Wait until every client's token is refused with a status, within the promised time."""
    ended_s = time.monotonic()
    for api in clients:

        async def is_refused(api: Api = api) -> bool:
            return (await api.send("GET", "/api/v1/vms")).status_code == status

        await until(is_refused, f"a refusal with {status}")
    assert time.monotonic() - ended_s < LIMIT_S

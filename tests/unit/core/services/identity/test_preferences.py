"""Tests the preferences of the web console's users: whose they are, and what is accepted."""

from __future__ import annotations

from typing import cast

import pytest

from controlplane.reconcilers.identity.logins import ForgetOldLogins
from controlplane.services.identity.preferences import BYTES_MAX
from controlplane.store.applier import Applier
from shared.records.history_entries import AuditRecord
from shared.records.identity import Preferences, Role
from tests.worlds.api.tenant_world import make_user, token_of
from tests.worlds.api.world import World
from tests.worlds.core.term_parts import term_parts

PATH = "/api/v1/me/preferences"


async def test_each_account_has_its_own_as_it_sent_them() -> None:
    world = World()
    ada, eve = (make_user(world, name, {"default": Role.VIEWER}) for name in ("ada", "eve"))
    text = b'{ "columns": ["name", "node"],\t"width": 1e2, "big": 123456789012345678901234567890 }'
    async with world.client(token=token_of(world, ada)) as client:
        empty = await client.get(PATH)
        assert (empty.status_code, empty.json()) == (200, {})
        stored = await client.put(PATH, content=text)
        assert (stored.status_code, stored.content) == (200, text)
    # The account has them, whichever key or session it shows.
    async with world.client(token=token_of(world, ada)) as client:
        seen = await client.get(PATH)
        assert (seen.content, seen.headers["content-type"]) == (text, "application/json")
        known = {"If-None-Match": seen.headers["etag"]}
        assert (await client.get(PATH, headers=known)).status_code == 304
    for token in (token_of(world, eve), world.token):
        async with world.client(token=token) as client:
            assert (await client.get(PATH)).json() == {}
    async with world.client() as admin:
        await admin.put(PATH, json={"theme": "dark"})
        assert (await admin.get(PATH)).json() == {"theme": "dark"}
        assert (await admin.delete("/api/v1/users/ada")).status_code == 200
    await ForgetOldLogins(term_parts(applier=cast(Applier, world), state=world.state)).reconcile()
    (left,) = world.state.all_of(Preferences)
    assert left.record.id == world.token.split("_")[1]


async def test_a_change_can_depend_on_what_was_seen() -> None:
    world = World()
    async with world.client() as client:
        first = (await client.get(PATH)).headers["etag"]
        second = await client.put(PATH, json={"a": 1}, headers={"If-Match": first})
        assert second.status_code == 200
        late = await client.put(PATH, json={"b": 1}, headers={"If-Match": first})
        assert (late.status_code, late.json()["code"]) == (412, "precondition_failed")
        assert (await client.put(PATH, json={}, headers={"If-Match": "a"})).status_code == 422
        assert (await client.get(PATH)).json() == {"a": 1}
        for condition in (f'"x", {second.headers["etag"]}', "*"):
            answer = await client.put(PATH, json={"b": 1}, headers={"If-Match": condition})
            assert answer.status_code == 200
    assert not any("preferences" in str(each) for each in _audit(world))


@pytest.mark.parametrize(
    ("content", "status", "reason"),
    [
        (b"", 400, "is not JSON"),
        (b'{"a": 1,}', 400, "line 1"),
        (b"[" * 10_000, 400, "is not JSON"),
        (b'{"a": "\xff"}', 400, "is not UTF-8"),
        (b"[1]", 422, "must be of type object"),
        (b'{"a": "%s"}' % (b"x" * BYTES_MAX), 413, f"the limit is {BYTES_MAX}"),
    ],
    ids=range(6),
)
async def test_invalid_preferences_are_refused_and_change_nothing(
    content: bytes, status: int, reason: str
) -> None:
    world = World()
    async with world.client() as client:
        await client.put(PATH, json={"a": 1})
        refused = await client.put(PATH, content=content)
        assert (refused.status_code, reason in refused.text) == (status, True), refused.text
        assert (await client.get(PATH)).json() == {"a": 1}


def _audit(world: World) -> list[AuditRecord]:
    return [each for each in world.state.history.values() if isinstance(each, AuditRecord)]

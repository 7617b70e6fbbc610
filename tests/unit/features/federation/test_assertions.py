"""Tests what an assertion opens in a member, and what it does not."""

from __future__ import annotations

from datetime import timedelta

import pytest

from controlplane.api.hub_access import MINTING
from controlplane.registry import ROUTES
from controlplane.services.authentication import Shown, authenticator_of, still_holds
from controlplane.services.context import Permission
from shared.errors import Forbidden
from tests.worlds.api.logins import PASSWORD
from tests.worlds.api.world import new_vm
from tests.worlds.features.joined_cells import CLIENT, Federation, ok, send


async def federation(role: str = "operator", at_most: str = "operator") -> tuple[Federation, str]:
    """Return cells in which ada has a role everywhere, and her token at the hub."""
    cells = Federation()
    await cells.join(cells.rome, at_most=at_most)
    await cells.join(cells.oslo)
    await cells.user("ada", role, cell="*")
    return cells, await cells.login(cells.berlin, "ada")


async def test_an_assertion_counts_for_a_minute_in_one_cell() -> None:
    cells, token = await federation()
    asserted = cells.assertion("rome", token)

    await ok(cells.rome, "POST /vms", new_vm("web-1"), asserted)

    audit = (await ok(cells.rome, "GET /audit-records"))["items"]
    assert [(it["by"], it["address"]) for it in audit if it["action"] == "vm.create"] == [
        ("ada", CLIENT)
    ]
    for site in (cells.berlin, cells.oslo):
        for shown in (asserted, asserted.removeprefix("nca_")):
            assert (await site.get(shown)).status_code == 401
    assert (await cells.rome.get(token)).status_code == 401
    assert (await cells.rome.get(f"nca_{token}")).status_code == 401
    cells.clock.at += timedelta(seconds=60)
    assert (await cells.rome.get(asserted)).status_code == 401


async def test_a_token_of_init_ends_at_its_cell() -> None:
    cells, _ = await federation()

    with pytest.raises(Forbidden, match="only in its own cell"):
        cells.assertion("rome", cells.berlin.token)


async def test_the_limits_of_a_key_hold_in_the_member() -> None:
    cells, token = await federation()
    for tenant in ("web", "shop", "home"):
        await ok(cells.berlin, "POST /tenants", {"name": tenant})
    for tenant in ("web", "shop"):
        await ok(cells.berlin, f"PATCH /tenants/{tenant}", {"cells": ["rome"]})
    await cells.settle()

    async def status(request: str, named: str, **limits: object) -> int:
        name = f"k{len(cells.berlin.state.api_keys)}"
        key = await ok(cells.berlin, "POST /api-keys", {"name": name, **limits}, token)
        body = new_vm(name) if request.startswith("POST") else None
        asserted = cells.assertion("rome", key["token"])
        answer = await send(cells.rome, request, body, asserted, **{"X-Novacron-Tenant": named})
        return answer.status_code

    assert await status("POST /vms", "web", tenant="web") == 202
    assert await status("GET /vms", "shop", tenant="web") == 404
    assert await status("GET /nodes", "web", tenant="web") == 403
    assert await status("GET /vms", "web", tenant="home") == 403
    assert await status("GET /vms", "default", tenant="default") == 403
    assert await status("GET /vms", "web", scopes=["vms:read"]) == 200
    assert await status("POST /vms", "web", scopes=["vms:read"]) == 403
    assert await status("POST /vms", "web", plan_only=True) == 403
    assert await status("POST /vms?dry_run=true", "web", plan_only=True) == 200


async def test_a_stream_of_an_assertion_ends_with_the_role() -> None:
    cells, token = await federation()
    context, shown = cells.rome.context, Shown(cells.assertion("rome", token))
    principal = authenticator_of(context).authenticate(shown, "", "", Permission.VMS_CONSOLE)
    cells.clock.at += timedelta(minutes=2)
    assert still_holds(context, principal, Permission.VMS_CONSOLE)

    await cells.grant("ada", "viewer", cell="*")
    assert not still_holds(context, principal, Permission.VMS_CONSOLE)
    await cells.revoke("ada", cell="*")
    assert not still_holds(context, principal, Permission.VMS_READ)


async def test_the_cap_holds_for_every_credential_of_a_copy() -> None:
    cells, token = await federation("viewer")
    await ok(cells.berlin, "PATCH /tenants/default", {"cells": ["rome"]})
    await cells.grant("ada", "tenant-admin", tenant="default")
    await cells.grant("ada", "cluster-admin", cell="rome")
    session = await cells.login(cells.rome, "ada")
    key = (await ok(cells.rome, "POST /api-keys", {"name": "k"}, session))["token"]

    for cap in ("operator", "viewer"):
        await ok(cells.rome, "PATCH /federation/membership", {"at_most": cap})
        for shown in (session, key, cells.assertion("rome", token)):
            me = await ok(cells.rome, "GET /me", token=shown)
            assert (me["cluster_role"], me["tenants"][0]["role"]) == (cap, cap)
            assert ("vms:write" in me["permissions"]) is (cap == "operator")
            assert "users:write" not in me["permissions"]


async def test_an_administrator_from_the_hub_mints_nothing() -> None:
    cells, token = await federation("cluster-admin", "cluster-admin")
    asserted, rome = cells.assertion("rome", token), cells.rome
    await ok(rome, "POST /users", {"name": "local"})
    await ok(rome, "PATCH /users/local", {"description": "allowed"}, asserted)
    assert {(route.method, route.path) for route in ROUTES} >= MINTING

    for request, body in {
        "POST /login-links": None,
        "POST /terminal-codes": None,
        "POST /api-keys": {"name": "k"},
        "POST /me/actions/begin-second-factor": None,
        "POST /users": {"name": "new", "password": PASSWORD},
        "POST /users/local/actions/set-password": {"password": PASSWORD},
        "PATCH /users/local": {"login": {"provider": "company", "subject": "ada"}},
        "POST /join-tokens": {},
        "POST /federation/join-tokens": {},
        "PATCH /federation/membership": {"at_most": "cluster-admin"},
        "DELETE /federation/membership": None,
        "POST /federation/actions/release": None,
        "PATCH /users/ada": {"disabled": False},
    }.items():
        assert (await send(rome, request, body, asserted)).status_code == 403, request
    exchanged = await send(rome, "POST /sessions", {"token": asserted, "browser": True}, None)
    assert exchanged.is_client_error


async def test_the_hub_itself_only_reads_and_copies() -> None:
    cells, _ = await federation()
    own = cells.assertion("rome", None)

    for request in ("GET /vms", "GET /nodes", "GET /summary", "GET /federation/tenants"):
        await ok(cells.rome, request, token=own)
    for request in (
        *("GET /users", "GET /audit-records", "GET /cluster/backup", "POST /vms"),
        *("POST /login-links", "PUT /me/preferences", "DELETE /federation/membership"),
    ):
        assert (await send(cells.rome, request, token=own)).status_code == 403, request


async def test_only_the_hubs_administrators_give_access_to_a_cell() -> None:
    cells, _ = await federation("viewer")
    hub = cells.berlin
    await cells.user("bob", "tenant-admin", tenant="default")
    await cells.grant("bob", "operator")
    await ok(hub, "POST /service-accounts", {"name": "ci"})
    await ok(hub, "POST /service-accounts/ci/actions/grant", {"role": "viewer", "cell": "rome"})
    bob = await cells.login(hub, "bob")

    for request, body in {
        "POST /users/bob/actions/grant": {"role": "viewer", "cell": "rome"},
        "PATCH /tenants/default": {"cells": ["rome"]},
        "POST /api-keys": {"name": "k", "service_account": "ci"},
    }.items():
        assert (await send(hub, request, body, bob)).status_code == 403, request
    assert (await cells.rome.get(cells.assertion("rome", bob))).status_code == 403
    key = await ok(hub, "POST /api-keys", {"name": "k", "service_account": "ci"})
    await cells.settle()
    await ok(cells.rome, "GET /nodes", token=cells.assertion("rome", key["token"]))
    assert [it["name"] for it in (await ok(hub, "GET /cells", token=key["token"]))["items"]] == [
        "rome"
    ]

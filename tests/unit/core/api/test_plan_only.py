"""Tests plan-only API keys: they read and plan, and no route lets them change anything."""

from __future__ import annotations

from typing import Any

import httpx
import pytest
from msgspec.structs import replace

from controlplane.api import plan_only
from controlplane.api.route import BASE, Route
from controlplane.commands.identity.accounts import administrators
from controlplane.commands.upgrade import TOPOLOGY_LEVEL
from controlplane.registry import ROUTES
from controlplane.services.schemas.requests import DryRunQuery
from shared.records.identity import WHOLE_CLUSTER, Role, User
from tests.worlds.api.authorization_rules import name_of
from tests.worlds.api.pools import KEY, MANAGING
from tests.worlds.api.request_bodies import BODIES
from tests.worlds.api.tenant_world import Cluster, key_id_of, make_user, token_of
from tests.worlds.api.world import BORN, World, new_vm

BATCH = "POST /batches"
COMPUTATIONS = {
    "POST /placement-plans",
    "POST /capacity/fit",
    "POST /placement-rules/actions/check",
    "POST /admission-rules/actions/check",
}
SECRET_READS = {
    "GET /cluster/backup",
    "GET /vms/{vm}/screenshot",
    "GET /backups/{backup}/screenshot",
    "GET /images/{image}/content",
    "GET /exports/{operation}/content",
    "GET /backups/{backup}/files",
    "GET /backups/{backup}/files/content",
    "POST /vms/{vm}/actions/export",
    "POST /backups/{backup}/actions/export",
    # They need the same right as an export.
    "POST /vms/{vm}/actions/migrate-to-cloud",
    "POST /backups/{backup}/actions/restore-to-cloud",
}
NEW_KEY = {"name": "plans", "service_account": "ci", "plan_only": True}


def plan_token(world: World) -> str:
    """Return a plan-only key of an account that may do everything."""
    token = token_of(world, make_user(world, "planner", {WHOLE_CLUSTER: Role.CLUSTER_ADMIN}))
    key = world.state.api_keys[key_id_of(token)].record
    world.state.put(replace(key, plan_only=True), world.state.revision)
    return token


async def world_with_account() -> World:
    world = World()
    async with world.client() as admin:
        await admin.post(f"{BASE}/service-accounts", json={"name": "ci"})
        await admin.post(f"{BASE}/service-accounts/ci/actions/grant", json={"role": "operator"})
    return world


def is_refusal(answer: httpx.Response) -> bool:
    return answer.status_code == 403 and "plan-only" in answer.json()["detail"]


@pytest.mark.parametrize("dry_run", [False, True])
async def test_no_route_lets_a_plan_only_key_change_the_store(dry_run: bool) -> None:
    cluster = Cluster()
    world, token = cluster.world, plan_token(cluster.world)
    names = {**cluster.ids["cell"], **cluster.ids["red"], "api_key": key_id_of(token)}
    headers = {"X-Novacron-Tenant": "red", "Idempotency-Key": "once"}
    revision = world.state.revision

    async def send(client: httpx.AsyncClient, route: Route) -> httpx.Response:
        name = name_of(route)
        body: dict[str, Any] | None = BODIES.get(name, {})
        if name == BATCH:
            body = BODIES[name] | {"dry_run": dry_run}
        asks = dry_run and route.method != "GET" and name not in {BATCH, *COMPUTATIONS}
        return await client.request(
            route.method,
            route.path.format(**names),
            params={"dry_run": "true"} if asks else None,
            json=None if route.method in ("GET", "DELETE") else body,
            headers=headers,
        )

    # Unlike the clients of ``cluster``, this one reaches an application that commits.
    async with world.client(token=token) as client:
        answers = {name_of(route): await send(client, route) for route in ROUTES}

    assert world.state.revision == revision
    writes = [route for route in ROUTES if route.method != "GET" and route.permission]
    allowed = set(COMPUTATIONS)
    if dry_run:
        allowed |= {BATCH, *(name_of(r) for r in writes if issubclass(r.query, DryRunQuery))}
        allowed.remove("POST /api-keys")  # No key may create another one.
        allowed.remove("POST /peer-tokens")  # It needs the right to export disks.
    refused = {name for name, answer in answers.items() if is_refusal(answer)}
    assert refused == {name_of(route) for route in writes} - allowed | SECRET_READS
    assert {answers[name].status_code for name in (*COMPUTATIONS, "GET /vms")} == {200}
    assert {answers[name].status_code for name in (BATCH, "POST /vms")} == {200 if dry_run else 403}
    assert [name for name, answer in answers.items() if answer.status_code == 500] == []


async def test_batch_cannot_commit_even_if_it_is_let_through(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = World()
    async with world.client() as admin:
        await admin.post(f"{BASE}/vms", json=new_vm())
    monkeypatch.setattr(plan_only, "check_write", lambda *_: None)
    async with world.client(token=plan_token(world)) as client:
        revision = world.state.revision
        batch = await client.post(f"{BASE}/batches", json={"action": "protect", "vms": ["web-1"]})
    assert (batch.status_code, world.state.revision) == (200, revision)


async def test_plan_only_key_is_shown_as_such_and_opens_no_session() -> None:
    world = await world_with_account()
    async with world.client() as admin:
        token = (await admin.post(f"{BASE}/api-keys", json=NEW_KEY)).json()["token"]
        assert (await admin.get(f"{BASE}/api-keys/plans")).json()["plan_only"]
        assert not (await admin.get(f"{BASE}/me")).json()["plan_only"]
    revision = world.state.revision
    async with world.client(token=token) as client:
        me = (await client.get(f"{BASE}/me")).json()
        own_page = {"Origin": f"https://{client.base_url.host}", "X-Novacron-Console": "1"}
        login = {"token": token, "browser": True}
        session = await client.post(f"{BASE}/sessions", json=login, headers=own_page)
    assert me["plan_only"]
    assert {"vms:write", "vms:console", "vms:export"} & set(me["permissions"]) == {"vms:write"}
    assert "cannot open a session" in session.json()["detail"]
    assert world.state.revision == revision


async def test_plan_only_key_with_the_console_scope_is_refused() -> None:
    async with (await world_with_account()).client() as admin:
        body = NEW_KEY | {"scopes": ["vms:read", "vms:console"]}
        problem = (await admin.post(f"{BASE}/api-keys", json=body)).json()
    assert [error["pointer"] for error in problem["errors"]] == ["/scopes/1"]


async def test_plan_only_key_waits_for_the_end_of_the_upgrade() -> None:
    world = await world_with_account()
    cluster = world.state.cluster()
    assert cluster is not None
    world.state.put(replace(cluster, schema_level=TOPOLOGY_LEVEL - 1), world.state.revision)
    async with world.client() as admin:
        refused = await admin.post(f"{BASE}/api-keys", json=NEW_KEY)
        usual = await admin.post(f"{BASE}/api-keys", json=NEW_KEY | {"plan_only": False})
    assert (refused.json()["code"], usual.status_code) == ("upgrade_unfinished", 201)


async def test_no_node_tests_a_ceph_pool_for_a_plan_only_key() -> None:
    world = World()
    world.join("n1", **MANAGING)
    pool = {"name": "ceph", "ceph": {"monitors": ["mon1"], "pool": "vms"}, "key": KEY}
    async with world.client(token=plan_token(world)) as client:
        plan = (await client.post(f"{BASE}/pools?dry_run=true", json=pool)).json()
    assert "plan-only" in plan["untested"]
    assert world.asked == []


def test_plan_only_key_does_not_count_as_the_last_administrator() -> None:
    world = World()
    key = world.state.api_keys[key_id_of(plan_token(world))].record
    owner = replace(world.state.named(User, "planner"), password="")
    assert any(administrators([owner], [replace(key, plan_only=False)], BORN))
    assert not any(administrators([owner], [key], BORN))

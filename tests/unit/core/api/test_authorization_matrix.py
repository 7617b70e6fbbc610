"""Sends every request of the API as every kind of user, about their own and others' objects.

Each route has a rule: the least role that may use it, in a tenant and in the whole cluster. Changes
are decided and not committed, so that one cluster serves all requests.
"""

from __future__ import annotations

import asyncio
import base64
import re
from collections.abc import AsyncIterator, Iterable
from typing import Any

import httpx
import pytest
from msgspec.structs import replace

from controlplane.api.route import BASE, Route
from controlplane.commands.identity.accounts import DeleteAccount
from controlplane.commands.identity.tenants import CreateTenant
from controlplane.commands.vm.vms import CreateVm
from controlplane.registry import ROUTES
from controlplane.services.schemas.requests import PageQuery
from shared.derived.problems import problem
from shared.errors import FieldError
from shared.model import BootSpec, Operation, VmSpec
from shared.records.identity import WHOLE_CLUSTER, Role, Tenant
from tests.worlds.api.authorization_matrix import cluster
from tests.worlds.api.authorization_rules import (
    NAMES_GUESTS,
    OF_TENANT,
    OPEN,
    OWNED,
    RULES,
    RULES_AT_ROOT,
    USERS,
    may,
    name_of,
    rule_of,
)
from tests.worlds.api.request_bodies import BODIES
from tests.worlds.api.tenant_world import MACS, Cluster, key_id_of, make_user, token_of
from tests.worlds.api.world import BORN, SYSTEM, World, new_vm


async def send(
    client: httpx.AsyncClient, route: Route, names: dict[str, str], **headers: str
) -> httpx.Response:
    unnamed = set(re.findall(r"\{(\w+)\}", route.path)) - names.keys()
    assert not unnamed, f"create {unnamed} in tests/worlds/api/tenant_world.py"
    return await client.request(
        route.method,
        route.path.format(**names),
        params={"path": "/"} if route.path.endswith("/files/content") else None,
        json=BODIES.get(name_of(route), {}) if route.method not in ("GET", "DELETE") else None,
        headers=headers,
    )


def needs_hub(route: Route) -> bool:
    return "{cell}" in route.path or name_of(route).startswith("GET /federation/")


def test_every_route_has_a_rule() -> None:
    ruled = {*(f"{BASE} {rule}" for rule in RULES), *(f" {rule}" for rule in RULES_AT_ROOT)}
    routes = {f"{BASE if route.path.startswith(BASE) else ''} {name_of(route)}" for route in ROUTES}

    assert routes == ruled
    assert BODIES.keys() <= RULES.keys()


@pytest.mark.parametrize("user", USERS)
@pytest.mark.parametrize("by", ["hand", "group", "trust"])
async def test_a_role_allows_what_the_rules_say(user: str, by: str) -> None:
    here = cluster(by)
    own_key = {"api_key": key_id_of(here.keys[user])}
    names = {**here.ids["cell"], **here.ids["red"], **own_key}
    wrong: list[str] = []
    async with here.client(user) as client:
        for route in ROUTES:
            here.reached.clear()
            answer = await send(client, route, names)
            rule, status = rule_of(route), answer.status_code
            if may(user, rule):
                # This cluster is no hub, so it has no cell to find; nor was it ever restored.
                is_missing = status == 404 and (needs_hub(route) or "never restored" in answer.text)
                is_right = rule is OPEN or is_missing or status not in (401, 403, 404, 500)
            else:
                is_right = status == 403 and not here.reached
            if not is_right:
                wrong.append(f"{name_of(route)}: {status} {answer.text[:200]}")
            if WHOLE_CLUSTER in USERS[user] or name_of(route) == NAMES_GUESTS:
                continue
            if here.secrets.search(readable(answer)):
                wrong.append(f"{name_of(route)} tells of another tenant: {answer.text[:300]}")

    assert wrong == []


@pytest.mark.parametrize("user", [user for user in USERS if user != "guest"])
async def test_objects_of_another_tenant_are_answered_like_missing_ones(user: str) -> None:
    """The answer is the same as for something that nobody has, also with conditions."""
    here = cluster()
    of_cell, wrong = WHOLE_CLUSTER in USERS[user], []
    owned = OWNED if of_cell else (*OWNED, "tenant")
    async with here.client(user) as client:
        for route in ROUTES:
            parts = [part for part in owned if f"{{{part}}}" in route.path]
            if not parts or not may(user, rule_of(route)):
                continue
            condition = "If-None-Match" if route.method == "GET" else "If-Match"
            for names in (here.ids["blue"], names_of("blue", parts)):
                here.reached.clear()
                theirs, nothing = [
                    await send(client, route, {**here.ids["cell"], **each}, **{condition: "*"})
                    for each in (names, names_of("ghost", parts))
                ]
                said = text_without(theirs, names.values())
                if of_cell:  # They may see that tenant, so they learn where the object is.
                    said = re.sub(r" in this tenant, but tenant \S+ has one \(.*?\)", "", said)
                same = said == text_without(nothing, names_of("ghost", parts).values())
                if theirs.status_code != 404 or not same or here.reached:
                    wrong.append(f"{name_of(route)}: {theirs.status_code} {theirs.text[:300]}")

    assert wrong == []


@pytest.mark.parametrize("user", [*OF_TENANT, "guest"])
async def test_no_page_of_a_list_tells_of_another_tenant(user: str) -> None:
    here = cluster()
    wrong, seen = [], 0
    async with here.client(user) as client:
        for route in ROUTES:
            is_list = issubclass(route.query, PageQuery) and name_of(route) != NAMES_GUESTS
            if not is_list or needs_hub(route) or not may(user, rule_of(route)):
                continue
            async for page in pages(client, route.path):
                seen += "red" in page
                if here.secrets.search(page) or re.search(r'"(kind|action)":"node\.', page):
                    wrong.append(f"{route.path}: {page[:500]}")

    assert wrong == []
    assert seen or user == "guest"


async def test_cluster_admin_lists_objects_of_one_tenant_or_of_all() -> None:
    here = cluster()
    for tenant, expected in (("red", {"red"}), ("blue", {"blue"}), ("*", {"red", "blue"})):
        async with here.client("cluster-admin", tenant) as client:
            for path in ("vms", "images", "volumes", "templates", "ssh-keys", "service-accounts"):
                page = (await client.get(f"{BASE}/{path}")).raise_for_status().json()
                # All tenants see the images of the tenant default, which has the self-test's.
                shown = expected | {"selftest"} if path == "images" else expected
                assert {item["name"].partition("-")[0] for item in page["items"]} == shown
            for path in ("operations", "migrations", "events", "audit-records"):
                texts = [text async for text in pages(client, f"{BASE}/{path}")]
                known = {name for name, id_ in here.tenants.items() if id_ in "".join(texts)}
                assert known >= expected
                assert path in ("events", "audit-records") or known == expected
    async with here.client("cluster-admin", "*") as client:
        assert (await client.post(f"{BASE}/vms", json=new_vm("new"))).status_code == 422
    async with here.client("viewer") as client:
        answer = await client.get(f"{BASE}/vms", headers={"X-Novacron-Tenant": "*"})
        assert answer.status_code == 404
        assert "a cluster-wide role, such as viewer" in answer.json()["detail"]


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("/vms", new_vm("new", disks=[{"name": "root", "source": {"image": "{image}"}}])),
        ("/vms", new_vm("new", cdroms=[{"image": "{image}"}])),
        ("/vms", new_vm("new", guest={"ssh_keys": ["{ssh_key}"]})),
        ("/vms", {"name": "new", "template": "{template}"}),
        ("/placement-plans", {"name": "new", "template": "{template}"}),
        ("/vms", new_vm("new", nics=[{"network": "{network}"}])),
        ("/vms/red-vm/nics", {"network": "{network}"}),
        ("/vms/red-vm/cdroms/actions/insert", {"image": "{image}"}),
        ("/volumes/red-volume/actions/attach", {"vm": "{vm}"}),
        ("/users/somebody/actions/grant", {"role": "viewer", "tenant": "{tenant}"}),
        ("/service-accounts", {"name": "blue-service-account"}),
    ],
)
async def test_a_body_cannot_use_what_belongs_to_another_tenant(
    path: str, body: dict[str, Any]
) -> None:
    here = cluster()
    ghosts = names_of("ghost", here.ids["blue"])
    async with here.client("tenant-admin") as client:
        answers = []
        for names in (here.ids["blue"], names_of("blue", ghosts), ghosts):
            answer = await client.post(BASE + path, json=filled(body, names))
            answers.append(text_without(answer, names.values()))

    assert answers[0] == answers[1] == answers[2]


async def test_an_address_that_is_taken_does_not_tell_by_whom() -> None:
    here = cluster()
    async with here.client("operator") as client:
        told_of = {}
        for name, mac in MACS.items():
            body = new_vm("new", nics=[{"network": "lan", "mac": mac}])
            answer = await client.post(f"{BASE}/vms", json=body)
            assert answer.status_code == 422
            faults = {each["pointer"]: each["message"] for each in answer.json()["errors"]}
            told_of[name] = faults["/spec/nics/0/mac"]

    assert told_of["red"] == f"'red-vm' already has {MACS['red']}"
    assert told_of["blue"] == f"another VM already has {MACS['blue']}"


@pytest.mark.parametrize(
    "path",
    [
        "/events?object={name}",
        "/events?last=5&object={name}",
        "/operations?target={name}",
        "/migrations?vm={name}",
        "/vms?name={name}",
    ],
)
async def test_a_filter_finds_nothing_of_others(path: str) -> None:
    here = cluster()
    hidden = [*here.ids["blue"].values(), "blue-vm", "blue-image", "n1", here.nodes[0]]
    async with here.client("viewer") as client:
        for name in hidden:
            page = (await client.get(BASE + path.format(name=name))).raise_for_status()
            assert page.json()["items"] == []
            assert text_without(page, [name]).count(here.nodes[0]) == 0


async def test_a_cursor_keeps_no_id_that_its_reader_may_not_know() -> None:
    here = cluster()
    async with here.client("viewer") as client:
        for name, hidden in (("n1", here.nodes[0]), ("blue-vm", here.ids["blue"]["vm"])):
            query = f"limit=1&object=red-vm&object={name}"
            page = (await client.get(f"{BASE}/events?{query}")).raise_for_status()
            assert page.json()["next_cursor"]
            assert hidden not in readable_body(page).replace(page.text, "")


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("GET", "/vms?node={node}", None),
        ("GET", "/metrics?kind=node", None),
        ("POST", "/vms/red-vm/actions/migrate", {"destination": "{node}"}),
        ("POST", "/vms/red-vm/actions/migrate?dry_run=true", {"destination": "{node}"}),
    ],
)
async def test_only_who_sees_nodes_names_one(
    method: str, path: str, body: dict[str, Any] | None
) -> None:
    here = cluster()
    async with here.client("operator") as client:
        for node in ("n1", here.nodes[1], "ghost"):
            sent = None if body is None else filled(body, {"node": node})
            answer = await client.request(method, BASE + path.format(node=node), json=sent)
            assert answer.status_code == 403
            assert "nodes:read" in answer.json()["detail"]


async def test_placement_is_explained_by_node_only_to_who_sees_the_cell() -> None:
    here = cluster()
    too_large = new_vm("new", memory_mib=10**6)
    for user, count in (("operator", 0), ("both", 2)):
        async with here.client(user) as client:
            plan = (await client.post(f"{BASE}/placement-plans", json=too_large)).json()
            assert len(plan["candidates"]) == count
            assert sum(plan["refusals"].values()) >= 2
            whole = await client.post(f"{BASE}/vms?dry_run=true", json=too_large)
            (reason,) = whole.json()["vms"][0]["reasons"]
            assert reason["message"].startswith("no node can run it at the moment: 2 ")


async def test_a_volume_elsewhere_names_nodes_only_to_who_sees_the_cell() -> None:
    here = Cluster()
    state, ids = here.world.state, here.ids["red"]
    vm, volume = state.vms[ids["vm"]].record, state.volumes[ids["volume"]].record
    state.put(replace(vm, status=replace(vm.status, migration=None)), state.revision)
    state.put(replace(volume, node=here.nodes[1]), state.revision)
    told_of = {}
    for user in ("operator", "both"):
        async with here.client(user) as client:
            path = f"{BASE}/volumes/red-volume/actions/attach"
            answer = await client.post(path, json={"vm": "red-vm"})
            assert answer.json()["code"] == "state_conflict"
            told_of[user] = answer.json()["detail"]
    assert told_of == {
        "operator": "'red-vm' is not on the node of volume 'red-volume': an administrator can "
        "migrate it there",
        "both": "'red-vm' is on node n1, but volume 'red-volume' is on n2: migrate the VM there "
        "first (novacron vm migrate red-vm --to n2)",
    }


async def test_a_failed_operation_names_nodes_only_to_who_sees_the_cell() -> None:
    here = cluster()
    reasons = [(f"/nodes/{node}", "insufficient_memory", "only 5 MiB are free") for node in "ab"]
    fault = problem("unschedulable", "no node can run it", tuple(FieldError(*r) for r in reasons))
    stored = here.world.state.operations[here.ids["red"]["operation"]]
    here.world.state.put(replace(stored.record, error=fault), stored.revision)
    path = f"{BASE}/operations/{stored.record.id}"
    try:
        async with here.client("viewer") as client:
            for seen in (path, path.replace("operations", "migrations")):
                (reason,) = (await client.get(seen)).json()["error"]["errors"]
                assert reason == {
                    "pointer": "/nodes",
                    "code": "insufficient_memory",
                    "message": "applies to 2 nodes",
                }
        async with here.client("cell-viewer") as client:
            errors = (await client.get(path)).json()["error"]["errors"]
            assert [each["pointer"] for each in errors] == ["/nodes/a", "/nodes/b"]
    finally:
        here.world.state.put(stored.record, stored.revision)


async def test_a_user_who_is_removed_while_they_wait_gets_no_answer() -> None:
    world = World()
    user_id = make_user(world, "ada", {"default": Role.VIEWER})
    spec = VmSpec(vcpus=1, memory_mib=64, boot=BootSpec(kernel="k"))
    create = CreateVm(name="web", tenant="default", labels={}, spec=spec, by=SYSTEM)
    path = f"{BASE}/operations/{world.apply(create)}?wait=1"
    async with world.client(token=token_of(world, user_id)) as client:
        assert (await client.get(path)).status_code == 200
        waiting = asyncio.create_task(client.get(path))
        await asyncio.sleep(0.1)
        world.apply(DeleteAccount(account_id=user_id, by=SYSTEM))
        assert (await waiting).status_code == 401


async def test_viewer_of_the_cluster_cannot_cancel_its_operations() -> None:
    here = cluster()
    operation = Operation(
        id="op-drain",
        kind="node.drain",
        target=here.nodes[0],
        tenant="",
        by="admin",
        created_at=BORN,
        updated_at=BORN,
        deadline_at=BORN,
    )
    here.world.state.put(operation, here.world.state.revision)
    path = f"{BASE}/operations/op-drain"
    try:
        for user, read, cancel in (("operator", 404, 404), ("both", 200, 403)):
            async with here.client(user) as client:
                assert (await client.get(path)).status_code == read
                assert (await client.post(f"{path}/actions/cancel")).status_code == cancel
    finally:
        here.world.state.remove(Operation, operation.id)


def names_of(tenant: str, parts: Iterable[str]) -> dict[str, str]:
    """Return the names of a tenant's things."""
    return {part: f"{tenant}-{part.replace('_', '-')}" for part in parts}


async def test_a_repeated_request_shows_what_the_first_one_did() -> None:
    """The key of a request means another one in another tenant, and hides the same as before."""
    world = World()
    tenants = [
        world.apply(
            CreateTenant(
                tenant=Tenant(id="", name=name, created_at=BORN, updated_at=BORN), by=SYSTEM
            )
        )
        for name in ("red", "blue")
    ]
    make_user(world, "somebody", dict.fromkeys(tenants, Role.VIEWER))
    roles = dict.fromkeys(tenants, Role.TENANT_ADMIN)
    async with world.client(token=token_of(world, make_user(world, "ada", roles))) as client:
        answers = {}
        for name in ("red", "blue", "red", "blue"):
            headers = {"X-Novacron-Tenant": name, "Idempotency-Key": "same"}
            volume = {"name": "data", "size_gib": 1}
            answer = await client.post(f"{BASE}/volumes", json=volume, headers=headers)
            assert answer.status_code == 201
            assert answers.setdefault(name, answer.json()) == answer.json()
        assert answers["red"]["id"] != answers["blue"]["id"]
        for _ in range(2):
            grant = await client.post(
                f"{BASE}/users/somebody/actions/grant",
                json={"role": "operator", "tenant": "red"},
                headers={"X-Novacron-Tenant": "red", "Idempotency-Key": "grant"},
            )
            assert [role["tenant_name"] for role in grant.json()["roles"]] == ["red"]


async def pages(client: httpx.AsyncClient, path: str) -> AsyncIterator[str]:
    """Yield the pages of a list as text, with what its cursors contain."""
    cursor = ""
    while cursor is not None:
        more = f"&cursor={cursor}" if cursor else ""
        answer = (await client.get(f"{path}?limit=7{more}")).raise_for_status()
        yield readable(answer)
        cursor = answer.json()["next_cursor"]


def readable(answer: httpx.Response) -> str:
    """Return all text of an answer: headers, body, and what its cursor contains."""
    cursors = re.findall(r'"next_cursor":"([^"]+)"', answer.text)
    opened = (base64.urlsafe_b64decode(each + "=" * (-len(each) % 4)) for each in cursors)
    return " ".join([*answer.headers.values(), answer.text, *(str(each) for each in opened)])


def text_without(answer: httpx.Response, names: Any) -> str:
    """Return what an answer says, without the names that the request had and the request's id."""
    text = f"{answer.status_code} {answer.headers.get('etag')} {readable_body(answer)}"
    for name in sorted({*names, answer.headers["x-request-id"]}, key=len, reverse=True):
        text = text.replace(name, "…")
    return text


def readable_body(answer: httpx.Response) -> str:
    cursors = re.findall(r'"next_cursor":"([^"]+)"', answer.text)
    opened = (base64.urlsafe_b64decode(each + "=" * (-len(each) % 4)) for each in cursors)
    return " ".join([answer.text, *(str(each) for each in opened)])


def filled(value: Any, names: dict[str, str]) -> Any:
    """Return a body with its placeholders replaced."""
    if isinstance(value, dict):
        return {key: filled(each, names) for key, each in value.items()}
    if isinstance(value, list):
        return [filled(each, names) for each in value]
    return value.format(**names) if isinstance(value, str) else value

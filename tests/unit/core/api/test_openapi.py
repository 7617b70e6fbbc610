"""The OpenAPI document: valid, complete, and true about what is accepted and answered."""

from __future__ import annotations

import re
from typing import Any

import jsonschema
import msgspec
import pytest
from msgspec.structs import replace

from controlplane.api.openapi import build_document
from controlplane.api.route import Route
from controlplane.features.alerts.commands.alerts import FireAlerts
from controlplane.registry import ROUTES
from controlplane.services.schemas.requests import NoBody, NoQuery
from shared.model import Vm
from shared.parts.attachments import DiskState, VmSnapshot
from shared.parts.restores import Restored
from shared.records.backups import BackupSeries, BackupTarget
from shared.records.peering.recovery import RecoveryPlan
from shared.runtime.codec import to_json
from tests.sign_on.own_provider import COMPANY
from tests.source_tree import ROOT
from tests.worlds.api.clouds import add_cloud
from tests.worlds.api.deleted import deleted_vm, used_volume
from tests.worlds.api.tenant_world import ALERT
from tests.worlds.api.world import BORN, SYSTEM, World, new_vm
from tests.worlds.features.backup_world import world_with_vault
from tests.worlds.features.policies import add_rules
from tests.worlds.features.routing import OVN, add_routing
from tests.worlds.features.schedules import add_schedule
from tests.worlds.features.vm_groups import add_vm_group
from tests.worlds.samples.backups import BACKUP
from tests.worlds.samples.imports import COPIED, SOURCE
from tests.worlds.samples.recovery import RECOVERY

# These need a hub, a member or a helper guest.
NOT_ASKED = re.compile("/federation/|{cell}|{backup}/files")
PUBLIC_KEY = (
    "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA ada@home"
)
DOCUMENT: dict[str, Any] = msgspec.json.decode(to_json(build_document("0.1.0", ROUTES)))
# This release itself answers only with the values that it lists.
CLOSED = msgspec.json.decode(to_json(build_document("0.1.0", ROUTES, closed_enums=True)))


def refs(value: Any) -> set[str]:
    if isinstance(value, dict):
        found = {value["$ref"]} if isinstance(value.get("$ref"), str) else set()
        return found.union(*(refs(child) for child in value.values()))
    if isinstance(value, list):
        return set().union(*(refs(child) for child in value))
    return set()


def resolve(ref: str) -> Any:
    value: Any = DOCUMENT
    for part in ref.removeprefix("#/").split("/"):
        value = value[part]
    return value


def test_openapi_document_is_valid_and_complete() -> None:
    assert DOCUMENT["openapi"] == "3.1.0"
    assert {"title", "version"} <= set(DOCUMENT["info"])
    operation_ids = [
        op["operationId"] for path in DOCUMENT["paths"].values() for op in path.values()
    ]
    assert len(set(operation_ids)) == len(operation_ids) == len(ROUTES)
    for ref in refs(DOCUMENT):
        assert resolve(ref)
    for schema in DOCUMENT["components"]["schemas"].values():
        jsonschema.Draft202012Validator.check_schema(schema)
    used = {ref.rsplit("/", 1)[1] for ref in refs(DOCUMENT)}
    assert set(DOCUMENT["components"]["schemas"]) <= used


def test_document_has_nothing_on_which_client_generators_fail() -> None:
    """``tests/integration/api/test_generated_clients.py`` runs the generators themselves."""
    schemas = DOCUMENT["components"]["schemas"]
    assert DOCUMENT["info"]["license"]["identifier"]
    # Of two schemas with one title, a generator drops one, with all routes that use it.
    assert [name for name, schema in schemas.items() if schema["title"] != name] == []
    for methods in DOCUMENT["paths"].values():
        for operation in methods.values():
            bodies = operation.get("requestBody", {}).get("content", {}).values()
            assert all("schema" in body for body in bodies), operation["operationId"]
    fields = [field for item in schemas.values() for field in item.get("properties", {}).values()]
    assert [f for f in fields if "$ref" in f and isinstance(f.get("default"), dict)] == []
    # In Go, the constructor of X is NewX; the manual's command renames each type of that name.
    mapped = re.findall(r"\b(New\w+)=", (ROOT / "docs" / "api.md").read_text())
    assert {f"New{name}" for name in schemas} & schemas.keys() == set(mapped)


def test_dry_run_of_a_vm_change_is_documented_as_a_plan() -> None:
    answer = DOCUMENT["paths"]["/api/v1/vms/{vm}"]["patch"]["responses"]["200"]
    schemas = answer["content"]["application/json"]["schema"].get("anyOf", [])
    assert [schema["$ref"].rpartition("/")[2] for schema in schemas] == ["VmView", "PlanView"]


@pytest.mark.parametrize("route", ROUTES, ids=lambda r: f"{r.method} {r.path}")
def test_every_route_is_there_with_what_it_takes_and_answers(route: Route) -> None:
    operation = DOCUMENT["paths"][route.path][route.method.lower()]
    success = operation["responses"][str(route.status)]
    if route.view is None:
        assert route.text in success["content"]
    else:
        schema = success["content"]["application/json"]["schema"]
        assert (schema.get("type") == "array") is route.several
        schema = schema["items"] if route.several else schema
        answer, *others = schema.get("oneOf") or schema.get("anyOf", [schema])
        assert answer["$ref"] == f"#/components/schemas/{route.view.__name__}"
        expected = [route.plan_view.__name__] * (route.plans and route.status != 201)
        expected += [] if route.rows is None else [route.rows.__name__]
        assert [each["$ref"].rpartition("/")[2] for each in others] == expected
    in_path = {p["name"] for p in operation["parameters"] if p["in"] == "path"}
    assert in_path == set(re.findall(r"{(\w+)}", route.path))
    in_query = {p["name"] for p in operation["parameters"] if p["in"] == "query"}
    assert in_query ^ ({"tenant"} if route.downloads else set()) == set(
        () if route.query is NoQuery else route.query.__struct_fields__
    )
    has_body = (
        route.body is not NoBody or route.uploads or (route.document and route.method == "PUT")
    )
    assert ("requestBody" in operation) == has_body
    assert operation["security"] == ([] if route.permission is None else [{"token": []}])
    for status, response in operation["responses"].items():
        if status.startswith(("4", "5")) and route.path != "/readyz":
            assert "application/problem+json" in response["content"]


def test_openapi_input_schemas_allow_no_unknown_fields_or_values() -> None:
    for name, schema in DOCUMENT["components"]["schemas"].items():
        if name.endswith("Input"):
            assert "unknown" not in schema.get("enum", ())
            if "properties" in schema:
                assert schema["additionalProperties"] is False


def test_enums_are_open_in_responses_and_closed_in_requests() -> None:
    schemas = DOCUMENT["components"]["schemas"]
    answers = {name: schema for name, schema in schemas.items() if not name.endswith("Input")}
    closed = re.findall(r'"(\w+)":{[^{}]*"enum":\[(.*?)\]', to_json(answers).decode())
    # The tags of unions remain, each with its one value.
    assert {(name, "," in values) for name, values in closed} == {("type", False)}
    assert schemas["VmPhase"]["type"] == "string"
    assert "Running" in schemas["VmPhase"]["x-extensible-enum"]
    assert schemas["PowerInput"] == CLOSED["components"]["schemas"]["PowerInput"]
    assert "running" in schemas["PowerInput"]["enum"]


@pytest.mark.parametrize("path", ["/openapi.json", "/api/v1/openapi.json"])
async def test_openapi_document_is_served_without_a_token(path: str) -> None:
    async with World().client(token=None) as client:
        assert (await client.get(path)).json() == DOCUMENT
        assert (await client.post(path)).status_code == 405


RECEIVERS = (
    ("alert-routes", {"name": "ops", "mail": ["ada@example.com"]}),
    ("event-sinks", {"name": "logs", "url": "syslog://logs.example.com"}),
    ("webhooks", {"name": "cmdb", "url": "https://cmdb.example.com/in"}),
)
PRICES = {"name": "2999", "first_month": "2999-01", "currency": "EUR", "vcpu_hour": "1"}


def _recommendation(world: World) -> str:
    """Give web-1 an old snapshot, and return the id of the recommendation about it."""
    web = world.state.named(Vm, "web-1", "default")
    old = VmSnapshot(id="s", name="old", created_at=BORN.replace(year=2025), files=())
    world.state.put(replace(web, disks=DiskState(snapshots=(old,))), world.state.revision)
    return web.id.replace("vm", "old-snapshots", 1)


CREATED = (
    ("peer-tokens", {"name": "rome", "tenants": ["default"]}),
    ("networks", {"name": "lan", "subnet": "10.0.4.0/24"}),
    ("ssh-keys", {"name": "ada", "public_key": PUBLIC_KEY}),
    ("volumes", {"name": "data", "size_gib": 1}),
    ("flavors", {"name": "large", "vcpus": 2, "memory_mib": 64}),
    ("templates", {"name": "web", "flavor": "large", "spec": {"display": False}}),
    ("placement-rules", {"name": "dmz", "expression": "true", "message": "no"}),
    ("price-lists", PRICES),
    ("silences", {"name": "n1", "match": {"node": "n1"}, "lifetime_s": 60}),
    ("maintenance-runs", {"nodes": ["n1"], "stop_pinned": True}),
    *RECEIVERS,
    ("backup-targets", {"name": "nightly", "vault": "cellar", "url": "/backup"}),
    ("backup-plans", {"name": "gold", "targets": ["nightly"]}),
    ("standbys", {"name": "web", "vm": "web-1"}),
    ("identity-providers", COMPANY),
    ("users", {"name": "ada", "login": {"provider": "company", "subject": "a1"}}),
    ("service-accounts", {"name": "ci"}),
    ("api-keys", {"name": "nightly", "service_account": "ci"}),
)


async def test_every_get_answer_matches_its_openapi_schema() -> None:
    """Ask every GET of a cell that has one of each, and check the answers against the document."""
    world, _ = world_with_vault()
    node_id = world.join("n1", ovn=OVN)
    async with world.client() as client:
        created = (await client.post("/api/v1/vms", json=new_vm())).json()
        world.run(created["target"], node_id)
        moved = (await client.post("/api/v1/vms/web-1/actions/migrate", json={})).json()
        for path, body in CREATED:
            assert (await client.post(f"/api/v1/{path}", json=body)).status_code == 201
        world.apply(FireAlerts(alerts=(ALERT,), by=SYSTEM))
        series = BackupSeries(id="s", vm="vm-1", vm_name="old", target="t", backups=(BACKUP,))
        world.state.put(series, world.state.revision)
        (target,) = world.state.all_of(BackupTarget)
        for record in (replace(SOURCE, target=target.record.id), COPIED):
            world.state.put(record, world.state.revision)
        await client.post("/api/v1/images", json={"name": "debian-12"})
        plan = next(sample for sample in RECOVERY if isinstance(sample, RecoveryPlan))
        world.state.put(replace(plan, tenant="default"), world.state.revision)
        names = {"vm": "web-1", "node": "n1", "operation": moved["id"], "image": "debian-12"}
        names |= {"recommendation": _recommendation(world), "price_list": PRICES["name"]}
        names |= {"silence": "n1", "alert_route": "ops", "volume": "data", "flavor": "large"}
        names |= {"webhook": "cmdb", "event_sink": "logs", "kind": "node", "name": "n1"}
        for kind in ("rebalance", "selftest"):
            names[kind] = (await client.post(f"/api/v1/{kind}s", json={})).json()["id"]
        names |= {"user": "ada", "service_account": "ci", "identity_provider": "company"}
        names |= {"network": "lan", "ssh_key": "ada", "pool": "default"}
        names["maintenance_run"] = "roll-1"
        names |= {"template": "web", "tenant": "default", "peer": "rome"}
        names["recovery_plan"] = plan.name
        names |= {"import_source": SOURCE.name, "import": COPIED.name} | {
            "placement_rule": "dmz",
            "vault": "cellar",
            "backup_target": "nightly",
            "backup_plan": "gold",
            "standby": "web",
            "backup": BACKUP.id,
            "alert": "alert-1",
            "api_key": "nightly",
            **add_routing(world, "web", "default"),
            **add_vm_group(world, "web", "default"),
            **add_schedule(world, "web", "default"),
            **add_cloud(world),
            **add_rules(world),
        }
        await client.post("/api/v1/tenants/default/key", json={"without_backup": True})
        await client.post("/api/v1/clouds/amazon/actions/adopt", json={"instance": f"i-{1:017}"})
        names |= {"deleted_vm": deleted_vm(world, "old"), "deleted_volume": used_volume(world)}
        await client.delete("/api/v1/volumes/orders")
        restored = Restored(backup_at=BORN, at=BORN, recovering=False, awaits_review=True)
        world.state.put(replace(world.state.cluster(), restored=restored), world.state.revision)
        for route in ROUTES:
            if route.method != "GET" or route.view is None or NOT_ASKED.search(route.path):
                continue
            unnamed = set(re.findall(r"\{(\w+)\}", route.path)) - names.keys()
            assert not unnamed, f"create {unnamed} in this test, and add the name to names"
            at_cloud = {"vm": "legacy"} if route.path.endswith("cloud-price") else {}
            query = {"node": names["node"]} if route.path.endswith("/loss") else None
            answer = await client.get(route.path.format(**names | at_cloud), params=query)
            assert answer.status_code == route.status, route.path
            for item in answer.json() if route.several else [answer.json()]:
                check(f"#/components/schemas/{route.view.__name__}", item)
            if route.rows is not None:
                rows = await client.get(f"{route.path}?view=row")
                check(f"#/components/schemas/{route.rows.__name__}", rows.json())
        problem = (await client.post("/api/v1/vms", json={})).json()
        check("#/components/schemas/Problem", problem)


def check(ref: str, value: Any) -> None:
    schema = {"$ref": ref, "components": CLOSED["components"]}
    jsonschema.Draft202012Validator(schema).validate(value)

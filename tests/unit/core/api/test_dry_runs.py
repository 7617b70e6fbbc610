"""Tests the dry run that every creation has, and those of changes and deletions."""

from __future__ import annotations

import pytest

from controlplane.api.route import BASE
from controlplane.registry import ROUTES
from controlplane.services.schemas.requests import DryRunQuery
from sdk.objects import KINDS
from tests.worlds.api.authorization_rules import name_of
from tests.worlds.api.world import World, new_vm

DRY_RUN = {"dry_run": "true"}
LAN = {"name": "lan", "bridge": "br0", "subnet": "10.1.0.0/24"}
# They log somebody in, only compute, or take ``dry_run`` in their body.
WITHOUT_DRY_RUN = """
    /batches /capacity/fit /placement-plans /enrolments /vault-enrolments /sessions /sign-ons
    /login-links /terminal-codes /federation/offer /federation/directory
    /identity-providers/{identity_provider}/back-channel-logout
"""


def test_every_route_that_creates_something_has_a_dry_run() -> None:
    posts = [route for route in ROUTES if route.method == "POST" and "/actions/" not in route.path]
    lacking = {name_of(route) for route in posts if not issubclass(route.query, DryRunQuery)}

    assert lacking == {f"POST {path}" for path in WITHOUT_DRY_RUN.split()}


def test_every_write_of_a_declared_object_has_a_dry_run() -> None:
    lacking = {
        (kind.name, method)
        for kind in KINDS.values()
        for method in ("POST", "DELETE", *["PATCH"] * bool(kind.api.patch))
        if method not in kind.api.dry_runs
    }

    assert lacking == {("api-key", "DELETE")}


async def test_dry_run_answers_as_its_write_and_changes_nothing() -> None:
    world = World()
    async with world.client() as admin:
        await admin.post(f"{BASE}/networks", json=LAN)
        await admin.post(f"{BASE}/service-accounts", json={"name": "ci"})
        revision = world.state.revision
        key = {"name": "deploy", "service_account": "ci"}
        plan = await admin.post(f"{BASE}/api-keys", json=key, params=DRY_RUN)
        deletion = await admin.delete(f"{BASE}/networks/lan", params=DRY_RUN)
        patch = {"disabled": True}
        change = await admin.patch(f"{BASE}/service-accounts/ci", json=patch, params=DRY_RUN)
        refusals = [
            (await admin.post(f"{BASE}/networks", json=body, params=query)).json()
            for body in (LAN | {"gateway": "10.2.0.1"}, {"name": "lan"})
            for query in (DRY_RUN, None)
        ]

    assert (plan.status_code, plan.json()["kind"]) == (200, "api_key.create")
    assert "token" not in plan.text
    assert (deletion.json()["name"], change.json()["disabled"]) == ("lan", False)
    assert [problem["code"] for problem in refusals] == ["validation"] * 2 + ["name_taken"] * 2
    assert refusals[0]["errors"] == refusals[1]["errors"]
    assert world.state.revision == revision


async def test_replaced_vm_frees_its_name_address_and_quota_only_in_a_dry_run() -> None:
    world = World()
    nics = [{"network": "lan", "address": "10.1.0.9", "mac": "52:54:00:00:00:09"}]
    vm, replaces = new_vm("web", nics=nics), {"replaces": "web"}
    async with world.client() as admin:
        await admin.post(f"{BASE}/networks", json=LAN)
        await admin.patch(f"{BASE}/tenants/default", json={"quota": {"vms": 1}})
        await admin.post(f"{BASE}/vms", json=vm)
        revision = world.state.revision
        beside, instead, real = [
            await admin.post(f"{BASE}/vms", json=vm, params=query)
            for query in (DRY_RUN, DRY_RUN | replaces, replaces)
        ]
        second = await admin.post(f"{BASE}/vms", json=new_vm("db"), params=DRY_RUN)

    assert [error["code"] for error in beside.json()["errors"]] == ["duplicate"] * 2
    assert (instead.status_code, second.json()["code"]) == (200, "quota_exceeded")
    assert [error["pointer"] for error in real.json()["errors"]] == ["/replaces"]
    assert world.state.revision == revision


@pytest.mark.parametrize("parameter", ["dry_run", "replaces"])
async def test_route_without_a_dry_run_rejects_the_parameter(parameter: str) -> None:
    """Clients rely on this to send dry runs to a release that lacks them."""
    world = World()
    async with world.client() as admin:
        await admin.post(f"{BASE}/service-accounts", json={"name": "ci"})
        path, query = f"{BASE}/service-accounts/ci/actions/grant", {parameter: "true"}
        problem = (await admin.post(path, json={"role": "viewer"}, params=query)).json()

    assert [(e["pointer"], e["code"]) for e in problem["errors"]] == [
        (f"/{parameter}", "unknown_field")
    ]

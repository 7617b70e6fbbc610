"""Tests how programs log in as a service account with a token of their platform."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from controlplane.features.sign_on.commands import programs
from shared.records.identity import ServiceAccount, Session
from tests.sign_on.own_provider import ISSUER
from tests.worlds.api.world import CELL
from tests.worlds.features.sign_on_world import Company, refusal

CI = "/service-accounts/ci"
CLAIMS = {"repository": "acme/infra", "ref": "refs/heads/main"}
TRUST = {"provider": "builds", "claims": CLAIMS}


@pytest.fixture
async def world():
    made = await Company().begin()
    await made.admin("POST", "/identity-providers", {"name": "builds", "issuer": ISSUER})
    await made.admin("POST", "/service-accounts", {"name": "ci"})
    await made.admin("POST", f"{CI}/actions/grant", {"role": "operator", "tenant": "default"})
    await made.admin("POST", f"{CI}/actions/trust", TRUST)
    return made


async def exchange(world, tenant=None, account="ci", **claims):
    token = world.provider.token(**{"aud": f"novacron:{CELL}", "sub": "job", **CLAIMS, **claims})
    body = {"service_account": account, "id_token": token, "tenant": tenant}
    return await world.send("POST", "/sessions", body)


async def token_of(world, **claims):
    return (await exchange(world, **claims)).raise_for_status().json()["access_token"]


async def test_a_trusted_token_is_exchanged_for_one_of_an_hour_that_makes_no_keys(world):
    session = (await exchange(world)).json()
    token = session["access_token"]
    assert (session["user_name"], session["refresh_token"]) == ("ci", None)
    me = (await world.get(token)).json()
    assert (me["kind"], "vms:write" in me["permissions"]) == ("service-account", True)
    assert (await world.send("POST", "/api-keys", {"name": "ever"}, token)).status_code == 403
    assert (await world.send("POST", "/terminal-codes", {}, token)).status_code == 409
    world.wait(minutes=59)
    world.forget()
    assert await world.may(token)
    world.wait(minutes=1)
    assert not await world.may(token)


@pytest.mark.parametrize(
    ("claims", "said"),
    [
        ({"repository": "acme/other"}, "no service account 'ci' trusts the token of job"),
        ({"ref": None}, "no service account 'ci' trusts"),
        ({"ref": ["refs/heads/main"]}, "no service account 'ci' trusts"),
        ({"account": "nobody"}, "no service account 'nobody' trusts"),
        ({"aud": "novacron:other"}, f"not for novacron:{CELL}"),
        ({"iss": "https://evil.test"}, "not a configured identity provider"),
        ({"exp": 1}, "has expired"),
    ],
)
async def test_other_tokens_are_refused_with_the_cause(world, claims, said):
    assert said in refusal(await exchange(world, **claims))[1]
    assert world.state.count(Session) == 0


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("POST", f"{CI}/actions/untrust", {"provider": "builds"}),
        ("POST", f"{CI}/actions/untrust", TRUST),
        ("PATCH", CI, {"disabled": True}),
        ("DELETE", CI, None),
        ("DELETE", "/identity-providers/builds", None),
    ],
)
async def test_a_session_ends_with_what_it_came_from(world, method, path, body):
    async with world.client(token=await token_of(world)) as job:
        assert (await job.get("/api/v1/vms")).status_code == 200
        await world.admin(method, path, body)
        assert (await job.get("/api/v1/vms")).status_code == 401
    assert (await exchange(world)).status_code == 401


async def test_a_session_stays_ended_when_its_account_is_enabled_again(world):
    token = await token_of(world)
    for disabled in (True, False):
        await world.admin("PATCH", CI, {"disabled": disabled})
    assert [await world.may(each) for each in (token, await token_of(world))] == [False, True]


@pytest.mark.parametrize(
    "claims",
    [
        {},
        {"aud": "novacron"},
        {"ref": "main", "ref_type": "branch", "ref_protected": "true"},
        {"environment": "production", "event_name": "push", "pipeline_source": "push"},
    ],
)
async def test_a_trust_needs_a_claim_that_names_somebody(world, claims):
    answer = await world.send("POST", f"{CI}/actions/trust", TRUST | {"claims": claims}, "")
    assert [each["pointer"] for each in answer.json()["errors"]] == ["/claims"]


async def test_a_trust_with_a_wildcard_is_refused(world):
    claims = {"sub": "acme/infra", "ref": "release-*"}
    answer = await world.send("POST", f"{CI}/actions/trust", TRUST | {"claims": claims}, "")
    (error,) = answer.json()["errors"]
    assert "'ref=release-*' would match no token" in error["message"]


@pytest.mark.parametrize(
    ("claims", "said"),
    [
        ({"repository": "acme/infra"}, "repository_id"),
        ({"project_path": "acme/infra", "ref": "main"}, "project_id"),
        ({"sub": "repo:acme/infra:ref:refs/heads/main"}, "repository_id"),
        ({"sub": "project_path:acme/infra:ref_type:branch:ref:main"}, "project_id"),
        ({"sub": "repo:acme@12/infra@34:ref:refs/heads/main"}, None),
        ({"repository": "acme/infra", "repository_owner_id": "12"}, None),
        ({"sub": "system:serviceaccount:web:ci"}, None),
    ],
)
async def test_a_trust_with_names_alone_gets_a_warning(world, claims, said):
    account = await world.admin("POST", f"{CI}/actions/trust", TRUST | {"claims": claims})
    warning = account["trusts"][-1]["warning"]
    assert warning is None if said is None else f"add the claim {said}" in warning


async def test_a_stored_trust_that_names_nobody_gets_a_warning(world):
    (stored,) = world.state.all_of(ServiceAccount)
    trusts = (replace(stored.record.trusts[0], claims={"ref": "main"}),)
    world.state.put(replace(stored.record, trusts=trusts), world.state.revision)
    (trust,) = (await world.admin("GET", CI))["trusts"]
    assert "every project" in trust["warning"]


async def test_at_github_a_branch_alone_names_nobody(world):
    issuer = "https://token.actions.githubusercontent.com"
    await world.admin("POST", "/identity-providers", {"name": "github", "issuer": issuer})
    trust = {"provider": "github", "claims": {"ref": "refs/heads/main"}}
    assert (await world.send("POST", f"{CI}/actions/trust", trust, "")).status_code == 422
    await world.admin("POST", f"{CI}/actions/trust", trust | {"claims": CLAIMS})


async def test_a_trust_does_no_more_than_a_key_of_its_maker(world):
    await world.give("ops", "tenant-admin")
    maker = await world.sign_on()
    await world.admin("POST", f"{CI}/actions/grant", {"role": "operator"})
    assert (await world.send("POST", f"{CI}/actions/trust", TRUST, maker)).status_code == 403

    limited = TRUST | {"scopes": ["vms:read"], "tenant": "default"}
    await world.admin("POST", f"{CI}/actions/trust", limited)
    assert (await world.get(await token_of(world))).json()["permissions"] == ["me:read", "vms:read"]


async def test_equal_names_in_two_tenants_are_never_guessed_between(world):
    await world.admin("POST", "/tenants", {"name": "web"})
    async with world.client() as admin:
        admin.headers["X-Novacron-Tenant"] = "web"
        (await admin.post("/api/v1/service-accounts", json={"name": "ci"})).raise_for_status()
        (await admin.post(f"/api/v1{CI}/actions/trust", json=TRUST)).raise_for_status()

    assert "several tenants" in refusal(await exchange(world))[1]
    assert await world.may(await token_of(world, tenant="default"))


async def test_endpoints_that_programs_do_not_need_may_be_anything(world):
    world.provider.document["authorization_endpoint"] = "urn:kubernetes:programmatic_authorization"
    assert await world.may(await token_of(world))


async def test_an_issuer_with_given_keys_is_never_asked(world):
    await world.admin("PATCH", "/identity-providers/builds", {"keys": world.provider.key_set()})
    world.provider.away = "behind a firewall"
    assert await world.may(await token_of(world))
    world.provider.new_key()
    assert (await exchange(world)).status_code in (401, 422)


async def test_no_job_loses_its_session_to_a_later_one(world, monkeypatch):
    monkeypatch.setattr(programs, "SESSIONS_MAX", 55)
    tokens = [await token_of(world) for _ in range(55)]

    assert refusal(await exchange(world))[0] == "too_many_attempts"
    assert await world.may(tokens[0])
    await world.send("DELETE", "/sessions/current", token=tokens[1])
    assert (await exchange(world)).status_code == 201

"""Tests the sign-on of people at a provider of OpenID Connect, also one that lies or is away."""

from __future__ import annotations

import asyncio
import base64
import json
from urllib.parse import parse_qsl, urlsplit

import jwt
import pytest

from controlplane.features.sign_on.breaker import FAILURES_MAX
from controlplane.features.sign_on.issuer import DISCOVERY
from controlplane.features.sign_on.providers import Providers
from controlplane.features.sign_on.reconcilers import CheckProviders
from shared.records.identity import Session
from shared.records.sign_on import IdentityProvider
from tests.sign_on.own_provider import ISSUER
from tests.worlds.features.sign_on_world import PROVIDER, Company, refusal, secret_in

METHODS = "token_endpoint_auth_methods_supported"


@pytest.fixture
async def world():
    return await Company().begin()


async def test_a_person_signs_on_and_gets_an_account_with_the_role_of_their_group(world):
    options = (await world.send("GET", "/login-options")).json()
    assert options == {"providers": [{"name": "company", "kind": "oidc"}]}
    revision = world.state.revision
    begun = await world.begun()
    assert world.state.revision == revision, "nothing is written for a stranger"
    asked = dict(parse_qsl(urlsplit(begun["url"]).query))
    assert asked["redirect_uri"] == begun["redirect_uri"] == "https://r1:8443/login"
    assert asked["nonce"] not in begun["handle"]

    # Another replica knows nothing of the beginning.
    providers = Providers(world.provider, world.clock, world.context.encryptor)
    world.context.ports[Providers] = providers
    answer = await world.finish(begun, world.provider.sign_on(begun["url"], "ada"))

    assert "SameSite=Strict" in answer.headers["set-cookie"]
    me = (await world.get(secret_in(answer))).json()
    assert (me["name"], me["provider"], me["has_password"]) == ("ada", "company", False)
    assert me["tenants"] == [{"id": "default", "name": "default", "role": "operator"}]
    assert world.users()["ada"].logins[0].groups == ("ops",), "only those that a rule names"


async def test_a_terminal_waits_until_its_person_has_confirmed(world):
    begun = await world.begun(browser=False)
    assert (begun["url"], begun["interval_s"]) == (f"{ISSUER}/confirm", 1)
    codes = [refusal(await world.poll(begun))[0] for _ in range(4)]
    assert codes == [*3 * ["sign_on_pending"], "slow_down"]
    assert world.provider.calls.count("/token") == 3
    world.wait(seconds=5)
    world.provider.confirm(begun["user_code"], "ada")

    tokens = (await world.poll(begun)).json()

    assert await world.may(tokens["access_token"])
    assert refusal(await world.poll(begun))[0] == "sign_on_refused"


@pytest.mark.parametrize("how", ["lacks", "forbids", "declines"])
async def test_without_the_device_grant_the_answer_names_the_command_to_paste(world, how):
    world.provider.forbids_devices = how == "forbids"
    if how == "lacks":
        del world.provider.document["device_authorization_endpoint"]
    for _ in range(FAILURES_MAX + 1):
        answer = await world.send("POST", "/sign-ons", {"provider": "company"})
        if how == "declines":
            world.provider.confirm(answer.json()["user_code"], None)
            answer = await world.poll(answer.json())
        assert "Log in from a terminal" in refusal(answer)[1]
    assert await world.may(await world.sign_on()), "browsers are not held up by it"


async def test_a_pasted_code_works_once_and_ends_with_the_sign_on(world):
    browser = await world.sign_on()
    world.wait(hours=11)
    made = (await world.send("POST", "/terminal-codes", {}, browser)).json()
    assert made["command"].endswith(f" --terminal-code {made['code']}")
    as_link = await world.send("POST", "/sessions", {"link": made["code"], "browser": True})
    assert as_link.status_code == 404

    tokens = (await world.send("POST", "/sessions", {"terminal_code": made["code"]})).json()

    again = await world.send("POST", "/sessions", {"terminal_code": made["code"]})
    assert "works only once" in refusal(again)[1]
    assert (await world.get(tokens["access_token"])).json()["provider"] == "company"
    renewed = (await world.renew(tokens["refresh_token"])).json()
    world.wait(hours=1, seconds=1)
    assert (await world.renew(renewed["refresh_token"])).status_code == 401
    assert (await world.send("POST", "/terminal-codes", {}, "")).status_code == 409


@pytest.mark.parametrize(
    ("lies", "said"),
    [
        ({"nonce": "other"}, "nonce of another sign-on"),
        ({"nonce": None}, "nonce of another sign-on"),
        ({"aud": "other"}, "is for the audience other"),
        ({"aud": None}, "is for the audience None"),
        ({"aud": ["novacron", "other"], "azp": "other"}, "issued to another client"),
        ({"iss": "https://evil.test"}, "is from https://evil.test"),
        ({"exp": 1}, "has expired"),
        ({"exp": None}, "has no timestamp in exp"),
        ({"nbf": 2**40}, "is not valid yet"),
        ({"sub": None}, "has no claim sub"),
        ({"sub": "x" * 256}, "has no claim sub"),
        ({"groups": None, "_claim_names": {"groups": "src1"}}, "--groups-claim roles"),
        ({"groups": None, "hasgroups": True}, "assigned to the application"),
    ],
)
async def test_a_token_that_lies_lets_nobody_in(world, lies, said):
    world.provider.lies = lies

    assert said in refusal(await world.try_sign_on())[1]
    assert (world.users(), world.state.count(Session)) == ({}, 0)


async def test_only_a_published_key_counts_and_a_new_one_is_fetched(world):
    await world.sign_on()
    (known,) = world.provider.published
    world.provider.new_key(publish=False, key_id=known)
    assert "an invalid signature" in refusal(await world.try_sign_on())[1]
    world.provider.new_key(publish=False)
    for _ in range(3):
        assert "does not publish" in refusal(await world.try_sign_on())[1]
    assert world.provider.calls.count("/keys") == 2, "once more, not for each token"
    world.provider.new_key()
    world.wait(minutes=1)
    assert await world.may(await world.sign_on())


@pytest.mark.parametrize("algorithm", ["none", "HS256"])
async def test_a_token_without_a_real_signature_is_refused(world, algorithm):
    (public,) = world.provider.published.values()
    key = None if algorithm == "none" else base64.urlsafe_b64decode(public["x"] + "=")
    honest = world.provider.token

    def forged(**claims):
        stated = jwt.decode(honest(**claims), options={"verify_signature": False})
        secret = key and jwt.Key.from_secret(key)
        return jwt.encode(stated, secret, algorithm, headers={"kid": public["kid"]})

    world.provider.token = forged
    assert f"is signed with {algorithm}" in refusal(await world.try_sign_on())[1]


@pytest.mark.parametrize(
    "change", [{"state": "other"}, {"state": None}, {"iss": "https://evil.test"}, {"iss": None}]
)
async def test_an_answer_of_another_sign_on_is_not_even_redeemed(world, change):
    begun = await world.begun()
    back = world.provider.sign_on(begun["url"], "ada")

    assert refusal(await world.finish(begun, back | change))[0] == "sign_on_refused"
    assert "/token" not in world.provider.calls


async def test_a_code_works_once_and_only_with_its_own_handle(world):
    first, second = await world.begun(), await world.begun()
    stolen = world.provider.sign_on(first["url"], "ada") | {"state": second["state"]}
    assert "invalid_grant" in refusal(await world.finish(second, stolen))[1]

    back = world.provider.sign_on(first["url"], "ada")
    assert (await world.finish(first, back)).status_code == 201
    for _ in range(FAILURES_MAX + 1):
        assert "single-use" in refusal(await world.finish(first, back))[1]
    assert world.state.count(Session) == 1


async def test_a_handle_is_refused_if_it_is_changed_old_or_of_a_browser(world):
    begun = await world.begun()
    back = world.provider.sign_on(begun["url"], "ada")
    for handle in ("x", "é.é", begun["handle"][:-8] + "AAAAAAAA"):
        assert "not started here" in refusal(await world.finish({"handle": handle}, back))[1]
    in_terminal = {"sign_on": {"handle": begun["handle"], **back}}
    assert "where it was started" in refusal(await world.send("POST", "/sessions", in_terminal))[1]
    async with world.client(token=None) as other_page:
        answer = await other_page.post("/api/v1/sessions", json=in_terminal | {"browser": True})
        assert answer.status_code == 403
    world.wait(minutes=15)
    assert "timed out" in refusal(await world.finish(begun, back))[1]


async def test_groups_are_read_from_the_userinfo_or_from_a_path(world):
    world.provider.lies = {"groups": None}
    assert await world.may(await world.sign_on())
    await world.admin("PATCH", PROVIDER, {"groups_claim": "realm_access.roles"})
    world.provider.lies = {"realm_access": {"roles": ["ops"]}}
    assert await world.may(await world.sign_on("bob"))


async def test_groups_that_could_not_be_read_are_not_lost(world):
    session = await world.sign_on()
    world.provider.lies = {"groups": None}
    world.provider.document["userinfo_endpoint"] = f"{ISSUER}/gone"
    world.wait(minutes=1)

    assert refusal(await world.try_sign_on())[0] == "provider_failed"
    assert await world.may(session)


async def test_a_userinfo_that_is_not_for_this_client_has_no_groups(world):
    session = await world.sign_on()
    world.provider.lies, world.provider.refuses = {"groups": None}, {"/userinfo": 401}

    assert "the provider sent no groups" in refusal(await world.try_sign_on())[1]
    assert not await world.may(session)


async def test_codes_that_a_firewall_refuses_hold_up_nobody(world):
    begun = await world.begun()
    world.provider.refuses = {"/token": 413}
    for _ in range(FAILURES_MAX + 1):
        answer = await world.finish(begun, {"code": "x", "state": begun["state"], "iss": ISSUER})
        assert "status 413" in refusal(answer)[1]
    tested = await world.send("POST", f"{PROVIDER}/actions/test", token="")
    assert refusal(tested)[0] == "provider_failed"
    world.provider.refuses = {}
    assert await world.may(await world.sign_on())


async def test_the_secret_goes_in_the_form_where_the_provider_wants_that(world):
    world.provider.document["token_endpoint_auth_methods_supported"] = ["client_secret_post"]
    assert await world.may(await world.sign_on())


@pytest.mark.parametrize("place", ["header", "form"])
async def test_the_secret_goes_where_the_provider_takes_it_whatever_it_announces(world, place):
    world.provider.document[METHODS] = ["client_secret_basic", "client_secret_post"]
    world.provider.takes_secret = dict.fromkeys(("/token", "/device", "/poll"), place)
    assert await world.may(await world.sign_on())
    assert await world.may((await world.in_terminal())["access_token"])
    world.provider.calls.clear()
    await world.sign_on()
    assert world.provider.calls.count("/token") == 1, "the place is remembered"


async def test_the_device_endpoint_gets_the_secret_in_the_form_first(world):
    """Dex ignores the header there without an error, and fails later in the browser."""
    world.provider.document[METHODS] = ["client_secret_basic", "client_secret_post"]
    world.provider.takes_secret = {"/device": "form"}
    await world.begun(browser=False)
    assert world.provider.calls.count("/device") == 1


@pytest.mark.parametrize(("more", "requests"), [({}, 2), ({"cloud_instance_name": "x"}, 1)])
async def test_entra_id_gets_the_device_grant_without_the_secret(world, more, requests):
    world.provider.document |= more
    world.provider.takes_secret = {"/device": "nowhere", "/poll": "nowhere"}
    assert await world.may((await world.in_terminal())["access_token"])
    assert world.provider.calls.count("/token") == requests
    assert await world.may(await world.sign_on()), "browsers still need it"


async def test_who_needs_no_userinfo_signs_on_while_it_is_away(world):
    world.provider.lies, world.provider.refuses = {"groups": None}, {"/userinfo": 502}
    for _ in range(FAILURES_MAX + 1):
        assert "userinfo responded with status 502" in refusal(await world.try_sign_on("bob"))[1]
    world.provider.lies = {}
    assert await world.may(await world.sign_on())


async def test_one_persons_unusable_token_keeps_nobody_else_out(world):
    world.provider.lies = {"sub": "x" * 256}
    for _ in range(FAILURES_MAX + 1):
        assert "has no claim sub" in refusal(await world.try_sign_on("bob"))[1]
    world.provider.lies = {}
    assert await world.may(await world.sign_on())


async def test_a_provider_that_is_away_is_left_alone_and_holds_up_nobody(world):
    session = await world.sign_on()
    key = await world.key_of(session)
    world.provider.away, world.provider.calls = "its cable is cut", []
    world.wait(minutes=1)
    body = {"provider": "company", "browser": True}

    for _ in range(3 * FAILURES_MAX):
        code, text = refusal(await world.send("POST", "/sign-ons", body))
        assert code == "provider_failed"
        assert "company does not work: its cable is cut" in text

    assert len(world.provider.calls) == FAILURES_MAX
    assert [await world.may(each) for each in (session, key, world.token)] == 3 * [True]
    world.wait(seconds=30)
    for _ in range(3):
        await world.send("POST", "/sign-ons", body)
    assert len(world.provider.calls) == FAILURES_MAX + 1
    world.provider.away = ""
    world.wait(seconds=30)
    assert await world.may(await world.sign_on())


async def test_a_secret_that_has_expired_is_named_until_it_is_changed(world):
    (provider,) = (each.record for each in world.state.all_of(IdentityProvider))
    world.provider.secret = "renewed"
    for _ in range(FAILURES_MAX):
        assert "--client-secret-file" in refusal(await world.try_sign_on())[1]
        world.wait(seconds=6)
    await CheckProviders(world.state, world.context.ports[Providers]).reconcile()
    assert "invalid_client" in world.context.ports[Providers].problem(provider)
    tested = await world.send("POST", f"{PROVIDER}/actions/test", token="")
    assert "invalid_client" in refusal(tested)[1]

    await world.admin("PATCH", PROVIDER, {"client_secret": "renewed"})

    assert await world.may(await world.sign_on())
    assert (await world.admin("POST", f"{PROVIDER}/actions/test"))["notes"]
    assert "renewed" not in json.dumps(await world.admin("GET", "/audit-records")).replace(
        "renewed_at", ""
    )


@pytest.mark.parametrize(
    ("change", "said"),
    [
        ({"issuer": f"{ISSUER}/"}, f"reports the issuer {ISSUER}/"),
        ({"token_endpoint": "http://login.example.test/token"}, "must be an https URL"),
        ({"authorization_endpoint": "javascript:alert(1)"}, "must be an https URL"),
        ({"jwks_uri": "http://127.0.0.1:2379/keys"}, "the provider's public address"),
        ({"jwks_uri": None}, "sent an invalid OpenID Connect response"),
        ({"authorization_endpoint": None}, "does not support user login"),
    ],
)
async def test_a_wrong_discovery_document_is_named(world, change, said):
    world.provider.document |= change
    for path, body in (
        ("/sign-ons", {"provider": "company", "browser": True}),
        (f"{PROVIDER}/actions/test", None),
    ):
        assert said in refusal(await world.send("POST", path, body, ""))[1]


async def test_many_who_begin_at_once_cost_the_provider_one_request(world):
    await asyncio.gather(*(world.begun() for _ in range(10)))
    assert world.provider.calls == [DISCOVERY]

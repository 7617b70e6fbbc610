"""Tests the copies of accounts and tenants in a member, also after a restore of the hub."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import msgspec
import pyotp
import pytest
from msgspec.structs import replace
from starlette.responses import Response

from controlplane.commands.identity.accounts import administrators
from controlplane.commands.transaction import Command, Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL
from controlplane.crypto.encryption import KEY_BYTES, KeyRing
from controlplane.features.federation.checks import check_cells
from controlplane.features.federation.directory import roles_in_cell
from controlplane.store.applier import GROUP_WRITES_MAX
from shared.parts.restores import Restored
from shared.records.identity import ProviderLogin, Role, Session, Totp, User
from shared.records.sign_on import IdentityProvider
from tests.worlds.api.logins import PASSWORD
from tests.worlds.api.world import BORN
from tests.worlds.features.federation import Site
from tests.worlds.features.joined_cells import Federation, ok, roles, send

TENANT = "X-Novacron-Tenant"


@pytest.fixture
async def cells() -> Federation:
    cells = Federation()
    for site in (cells.berlin, cells.rome):
        await ok(site, "POST /tenants", {"name": "web"})
    await cells.join(cells.rome, at_most="cluster-admin", same=["web"])
    return cells


def user_of(site: Site, name: str) -> User:
    user = site.state.named(User, name)
    assert user is not None
    return user


def add_provider(site: Site, provider_id: str) -> None:
    provider = IdentityProvider(
        id=provider_id,
        name="company",
        created_at=BORN,
        updated_at=BORN,
        issuer="https://id",
        client_id="c",
    )
    site.state.put(provider, 1)


async def test_only_accounts_with_a_role_there_are_copied(cells: Federation) -> None:
    await cells.join(cells.oslo)
    await cells.user("ada", "operator", cell="rome")
    await cells.user("bob", "cluster-admin")
    await cells.user("cy", "viewer", tenant="web")

    assert [await roles(cells.rome, name) for name in ("ada", "bob", "cy")] == [
        {None: "operator"},
        None,
        None,
    ]
    assert not cells.oslo.state.count(User)
    at_hub = await cells.login(cells.berlin, "ada")
    seen = (await ok(cells.berlin, "GET /cells", token=at_hub))["items"]
    assert [(cell["name"], cell["endpoints"]) for cell in seen] == [("rome", [])]
    assert (await send(cells.berlin, "GET /cells/oslo", None, at_hub)).status_code == 404
    session = await cells.login(cells.rome, "ada")
    key = (await ok(cells.rome, "POST /api-keys", {"name": "k"}, session))["token"]
    await cells.revoke("ada", cell="rome")
    assert await roles(cells.rome, "ada") is None
    await cells.grant("ada", "operator", cell="rome")
    assert [(await cells.rome.get(token)).status_code for token in (session, key)] == [401, 401]


async def test_equal_names_are_not_equal_things(cells: Federation) -> None:
    await ok(cells.rome, "POST /users", {"name": "ada"})
    for tenant in ("web", "default"):
        await ok(cells.berlin, f"PATCH /tenants/{tenant}", {"cells": ["rome", "berlin"]})
    await cells.user("ada", "operator", tenant="default")
    await cells.grant("ada", "viewer", tenant="web")

    assert await roles(cells.rome, "ada") == {}
    assert await roles(cells.rome, "ada.berlin") == {"default.berlin": "operator", "web": "viewer"}
    login = await cells.login(cells.berlin, "ada")
    for tenant, status in (("default", 404), ("hub:default", 200), ("web", 200)):
        asserted = cells.assertion("rome", login)
        answer = await send(cells.rome, "GET /vms", None, asserted, **{TENANT: tenant})
        assert answer.status_code == status
    shared = (await ok(cells.rome, "GET /federation/tenants"))["tenants"]
    assert "default" in shared.values()
    assert "default" not in shared


async def test_a_tenant_created_again_is_another_one(cells: Federation) -> None:
    await ok(cells.berlin, "PATCH /tenants/web", {"cells": ["rome"]})
    await cells.user("ada", "operator", tenant="web")
    refused = (await send(cells.berlin, "DELETE /tenants/web")).json()
    assert (refused["code"], "also in rome" in refused["detail"]) == ("in_use", True)
    await ok(cells.berlin, "PATCH /tenants/web", {"cells": []})
    await ok(cells.berlin, "DELETE /tenants/web")
    await ok(cells.berlin, "POST /tenants", {"name": "web"})
    await ok(cells.berlin, "PATCH /tenants/web", {"cells": ["rome"]})
    await cells.grant("ada", "operator", tenant="web")
    assert await roles(cells.rome, "ada") == {"web.berlin": "operator"}

    await ok(cells.rome, "DELETE /tenants/web.berlin")
    await cells.settle()
    assert await roles(cells.rome, "ada") == {"web.berlin": "operator"}


async def test_secrets_are_copied_until_their_user_administers_the_hub(cells: Federation) -> None:
    rome = cells.rome
    rome.context = replace(rome.context, encryptor=KeyRing([bytes([7]) * KEY_BYTES]))
    rome.link.app = rome.app()
    await cells.user("ada", "operator", cell="rome")
    at_hub = await cells.login(cells.berlin, "ada")
    secret = (await ok(cells.berlin, "POST /me/actions/begin-second-factor", {}, at_hub))["secret"]
    code = pyotp.TOTP(secret).at(cells.clock.now())
    await ok(cells.berlin, "POST /me/actions/confirm-second-factor", {"code": code}, at_hub)
    await cells.settle()
    totp = user_of(rome, "ada").second_factor
    assert totp is not None
    assert rome.context.encryptor is not None
    assert (totp.key_id, totp.recovery) == (rome.context.encryptor.key_id, ())
    rome.state.remove(*next(it for it in rome.state.record_ids() if "signing" in it[1]))
    await rome.rotate()
    assert (await rome.log_in()).json()["code"] == "second_factor_needed"
    session = (await rome.log_in(code=code)).json()["access_token"]
    await cells.grant("ada", "viewer", cell="rome")
    assert (await rome.log_in(code=code)).status_code == 401

    await cells.grant("ada", "cluster-admin")

    assert (user_of(rome, "ada").password, user_of(rome, "ada").totp) == ("", None)
    assert (await rome.get(session)).status_code == 401
    assert (await rome.get(cells.assertion("rome", at_hub))).status_code == 200


async def test_a_member_can_only_disable_a_copy_and_that_lasts(cells: Federation) -> None:
    await cells.user("ada", "cluster-admin", cell="rome")
    rome, session = cells.rome, await cells.login(cells.rome, "ada")
    assert not any(administrators([user_of(rome, "ada")], [], BORN))
    assert (await send(rome, "DELETE /federation/membership", None, session)).status_code == 403
    for request, body, token in (
        ("PUT /me/password", {"current": PASSWORD, "new": PASSWORD * 2}, session),
        ("POST /me/actions/begin-second-factor", {}, session),
        ("POST /users/ada/actions/set-password", {"password": PASSWORD * 2}, ""),
        ("POST /users/ada/actions/grant", {"role": "viewer", "tenant": "web"}, ""),
        ("PATCH /users/ada", {"name": "eve"}, ""),
        ("DELETE /users/ada", None, ""),
    ):
        assert "is a copy" in (await send(rome, request, body, token)).text, request

    await ok(rome, "PATCH /users/ada", {"disabled": True})
    await cells.revoke("ada", cell="rome")
    await cells.grant("ada", "viewer", cell="rome")

    assert user_of(rome, "ada").disabled
    assert (await ok(cells.berlin, "GET /cells/rome"))["withheld"] == ["ada"]
    assert roles_in_cell(cells.berlin.state, user_of(cells.berlin, "ada"), cells.cell("rome")) == {}
    await ok(cells.berlin, "PATCH /users/ada", {"disabled": True})
    await cells.settle()
    assert "by the hub" in (await send(rome, "PATCH /users/ada", {"disabled": False})).text


async def test_groups_count_as_their_roles_and_logins_need_the_provider(cells: Federation) -> None:
    hub = cells.berlin
    add_provider(hub, "identity-provider-1")
    login = ProviderLogin(provider="identity-provider-1", subject="a1", groups=("ops",))
    hub.state.put(
        User(id="user-1", name="ada", created_at=BORN, updated_at=BORN, roles={}, logins=(login,)),
        1,
    )
    rule = {"group": "ops", "cell": "rome"}
    shown = await ok(
        hub, "POST /identity-providers/company/actions/grant", rule | {"role": "viewer"}
    )
    await cells.settle()
    assert (shown["rules"], shown["cell_rules"]) == ([], [rule | {"role": "viewer"}])
    assert await roles(cells.rome, "ada") == {None: "viewer"}
    assert user_of(cells.rome, "ada").logins == ()

    add_provider(cells.rome, "identity-provider-2")
    await cells.settle()
    assert user_of(cells.rome, "ada").logins == (
        ProviderLogin(provider="identity-provider-2", subject="a1"),
    )

    backup = cells.back_up()
    await ok(hub, "POST /identity-providers/company/actions/revoke", rule)
    await cells.settle()
    cells.restore(backup)
    await cells.settle()
    assert await roles(cells.rome, "ada") is None
    await ok(hub, "POST /identity-providers/company/actions/grant", rule | {"role": "viewer"})
    await cells.settle()
    assert await roles(cells.rome, "ada") == {None: "viewer"}


OPS = {"group": "ops", "cell": "rome"}
RULES = "POST /identity-providers/company/actions"


def sign_on(cells: Federation, name: str, **given: Role) -> None:
    """Make a user at the hub a member of the group ops, with roles ``given`` in cells."""
    login = ProviderLogin(provider="identity-provider-1", subject=name, groups=("ops",))
    own = {cells.cell(cell).id: role for cell, role in given.items()}
    times: dict[str, Any] = {"created_at": BORN, "updated_at": BORN}
    cells.berlin.state.put(
        User(id=f"user-{name}", name=name, roles=own, logins=(login,), **times), 1
    )


async def restore_with_rule(cells: Federation) -> None:
    """Restore a hub that makes ops operators in Rome, where only ada is known as one."""
    hub = cells.berlin
    add_provider(hub, "identity-provider-1")
    await ok(hub, f"{RULES}/grant", OPS | {"role": "operator"})
    sign_on(cells, "ada")
    await cells.settle()
    cells.restore(cells.back_up())
    restored = Restored(backup_at=BORN, at=BORN, recovering=False, awaits_review=True)
    hub.state.put(replace(hub.state.cluster(), restored=restored), 1)
    sign_on(cells, "bob")
    sign_on(cells, "cy", rome=Role.VIEWER)
    await cells.settle()


async def roles_in_rome(cells: Federation) -> list[str | None]:
    return [(await roles(cells.rome, name) or {}).get(None) for name in ("ada", "bob", "cy")]


@pytest.mark.parametrize(
    ("requests", "expected"),
    [
        (["confirm"], ["operator"] * 3),
        (["grant"], ["operator"] * 3),
        (["revoke", "confirm"], [None, None, "viewer"]),
    ],
)
async def test_a_restored_group_rule_gives_nobody_more_until_the_review(
    cells: Federation, requests: list[str], expected: list[str | None]
) -> None:
    hub, review = cells.berlin, "GET /cluster/restore-review"
    await restore_with_rule(cells)
    assert await roles_in_rome(cells) == ["operator", None, "viewer"]
    shown = await ok(hub, "GET /cells/rome")
    assert (shown["withheld"], shown["behind_since"]) == (["bob", "cy"], None)
    (pending,) = (await ok(hub, review))["actions"]
    assert pending["action"].endswith("group ops the role operator in 1 cell (rome)")

    for request in requests:
        if request == "confirm":
            await ok(hub, "POST /cluster/actions/confirm-restore", {})
        else:
            await ok(
                hub, f"{RULES}/{request}", OPS | {"role": "operator"} if request == "grant" else OPS
            )
        assert (await ok(hub, review))["actions"] == []
        await cells.settle()

    assert await roles_in_rome(cells) == expected
    assert (await ok(hub, "GET /cells/rome"))["withheld"] == []


async def test_a_member_with_replicas_of_0_7_gets_no_field_that_they_refuse(
    cells: Federation,
) -> None:
    rome = cells.rome.state
    rome.put(replace(rome.cluster(), schema_level=REVIEW_LEVEL - 1), 1)
    await restore_with_rule(cells)
    assert await roles_in_rome(cells) == ["operator"] * 3
    assert cells.cell("rome").behind_since is None


async def test_a_cell_that_lacks_a_revocation_is_named(cells: Federation) -> None:
    await cells.user("ada", "operator", cell="rome")

    def findings() -> list[str]:
        later = cells.clock.now() + timedelta(seconds=5)
        return [issue.code for issue in check_cells(cells.berlin.context, later)]

    cells.rome.link.cut()
    await cells.settle()
    assert findings() == ["cell_unreachable"]
    await cells.revoke("ada", cell="rome")
    assert findings() == ["cell_behind"]
    await cells.login(cells.rome, "ada")

    cells.rome.link.restore()
    await cells.visit()
    assert findings() == []
    assert await roles(cells.rome, "ada") is None


async def test_a_member_notices_a_hub_that_has_forgotten_it(cells: Federation) -> None:
    def findings() -> list[str]:
        return [issue.code for issue in check_cells(cells.rome.context, cells.clock.now())]

    cells.clock.at += timedelta(hours=1)
    assert findings() == ["hub_silent"]
    await cells.visit()
    assert findings() == []


async def test_a_damaged_second_factor_holds_up_no_revocation(cells: Federation) -> None:
    for name in ("ada", "bob"):
        await cells.user(name, "operator", cell="rome")
    damaged = Totp(secret=b"x", key_id="lost", confirmed=True)
    cells.berlin.state.put(replace(user_of(cells.berlin, "ada"), totp=damaged), 1)

    await cells.revoke("bob", cell="rome")

    assert await roles(cells.rome, "bob") is None
    assert (await cells.rome.log_in()).status_code == 401


async def test_an_older_directory_never_wins(cells: Federation) -> None:
    """The role is granted and revoked while its batch is delayed, so the cell never had it."""
    await cells.user("ada", "viewer", cell="rome")
    await ok(cells.berlin, "POST /users/ada/actions/grant", {"role": "operator", "cell": "rome"})
    entry = {"id": user_of(cells.berlin, "ada").id, "kind": "user", "name": "ada"}
    delayed = {
        "number": {"epoch": 1, "revision": cells.berlin.state.revision},
        "name": "rome",
        "hub_name": "berlin",
        "entries": [entry | {"roles": {"": "operator"}}],
    }
    cells.change_leader()
    await cells.grant("ada", "viewer", cell="rome")

    own = cells.assertion("rome", None)
    answer = await send(cells.rome, "POST /federation/directory", delayed, own)

    assert "has a newer directory" in answer.text
    assert await roles(cells.rome, "ada") == {None: "viewer"}


async def test_batches_fit_a_transaction(
    cells: Federation, monkeypatch: pytest.MonkeyPatch
) -> None:
    hub, rome, apply, sizes = cells.berlin, cells.rome, cells.rome.apply, []

    def measured(command: Command[Any]) -> Any:
        transaction = Transaction(rome.state, rome.ids, BORN)
        command.decide(transaction)
        sizes.append(transaction.size())
        return apply(command)

    monkeypatch.setattr(rome, "apply", measured)
    users = [
        User(
            id=f"user-{n}", name=f"u{n}", created_at=BORN, updated_at=BORN, roles={"*": Role.VIEWER}
        )
        for n in range(60)
    ]
    for user in users:
        hub.state.put(user, 1)
    await cells.visit()
    for n in range(300):
        copy = user_of(rome, f"u{n % 6}")
        times = {"created_at": BORN, "renewed_at": BORN, "expires_at": BORN}
        rome.state.put(
            msgspec.convert({"id": f"s{n}", "user": copy.id, "secret": "", **times}, Session), 1
        )
    for user in users:
        hub.state.put(replace(user, disabled=True), 1)
    await cells.visit()

    assert [stored.record.disabled for stored in rome.state.all_of(User)] == [True] * 60
    assert not rome.state.count(Session)
    assert 100 < max(sizes) < GROUP_WRITES_MAX


async def test_a_restored_hub_brings_no_right_back(cells: Federation) -> None:
    hub, rome = cells.berlin, cells.rome
    await ok(hub, "PATCH /tenants/web", {"cells": ["rome"]})
    names = ("kept", "revoked", "lowered", "disabled", "deleted")
    for name in names:
        await cells.user(name, "operator", cell="*")
    await cells.user("member", "operator", tenant="web")
    backup = cells.back_up()
    await cells.revoke("revoked", cell="*")
    await cells.grant("lowered", "viewer", cell="*")
    await ok(hub, "PATCH /users/disabled", {"disabled": True})
    await ok(hub, "DELETE /users/deleted")
    await ok(hub, "PATCH /tenants/web", {"cells": []})
    await cells.user("later", "operator", cell="rome")

    for _ in range(2):
        cells.restore(backup)
        assert roles_in_cell(hub.state, user_of(hub, "revoked"), cells.cell("rome")) == {}
        await cells.settle()
        assert {stored.record.name for stored in rome.state.all_of(User)} == {
            "kept",
            "lowered",
            "disabled",
        }
        assert await roles(rome, "lowered") == {None: "viewer"}
        assert user_of(rome, "disabled").disabled
    shown = await ok(hub, "GET /cells/rome")
    assert shown["withheld"] == ["deleted", "disabled", "lowered", "member", "revoked"]
    assert shown["behind_since"] is None

    await cells.grant("revoked", "viewer", cell="rome")
    await cells.grant("lowered", "operator", cell="*")
    await ok(hub, "PATCH /users/disabled", {"disabled": False})
    await ok(hub, "PATCH /tenants/web", {"cells": ["rome"]})
    await cells.settle()
    assert await roles(rome, "revoked") == {None: "viewer"}
    assert await roles(rome, "lowered") == {None: "operator"}
    assert await roles(rome, "member") == {"web": "operator"}
    assert not user_of(rome, "disabled").disabled
    assert (await ok(hub, "GET /cells/rome"))["withheld"] == ["deleted", "revoked"]


@pytest.mark.parametrize(
    "lie",
    [
        {"at_most": "king"},
        {"release": "\x1b[2J"},
        {"applied": 0, "inventory": {"user-9": "x"}},
        {"applied": 99, "inventory": {"../x": "x"}},
        {"withheld": {"user-1": {"": "cluster-admin", "default": "king"}, "user-9": {}}},
    ],
)
async def test_a_lying_member_harms_only_itself(cells: Federation, lie: dict[str, Any]) -> None:
    await cells.join(cells.oslo)
    ada = User(id="user-1", name="ada", created_at=BORN, updated_at=BORN, roles={"*": Role.VIEWER})
    cells.berlin.state.put(ada, 1)
    truth = await ok(cells.rome, "GET /federation/membership") | {"applied": 1, "inventory": {}}
    cells.rome.link.app = Response(msgspec.json.encode(truth | lie))

    await cells.settle()

    assert await roles(cells.oslo, "ada") == {None: "viewer"}
    assert roles_in_cell(cells.berlin.state, ada, cells.cell("rome")) == {"": Role.VIEWER}
    assert cells.cell("rome").behind_since is not None
    assert "user-9" not in cells.cell("rome").withheld
    assert user_of(cells.berlin, "ada") == ada

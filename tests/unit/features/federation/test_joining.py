"""Joins and removes cells, with lost answers and leaders at each step."""

from __future__ import annotations

import asyncio
from datetime import timedelta

import pytest
from msgspec.structs import replace

from controlplane.commands.upgrade import TOPOLOGY_LEVEL
from controlplane.crypto.encryption import KEY_BYTES, KeyRing
from controlplane.features.federation.checks import check_cells
from controlplane.features.federation.feature import FEATURE
from controlplane.features.federation.reconcilers.directory import DirectoryChanges, keep_cells
from shared.records.federation import MEMBERSHIP, Cell, CellState, HubCopy, Membership
from shared.records.identity import Role, User
from tests.worlds.api.logins import PASSWORD
from tests.worlds.api.world import BORN, new_vm
from tests.worlds.features.federation import Site
from tests.worlds.features.joined_cells import Federation, ok, roles, send


@pytest.fixture
def cells() -> Federation:
    return Federation()


def findings(cells: Federation) -> list[str]:
    return [issue.code for issue in check_cells(cells.berlin.context, cells.clock.now())]


async def test_a_token_joins_one_cell_once(cells: Federation) -> None:
    token = await cells.token(cells.rome, at_most="viewer")
    body = {"name": "rome", "token": token, "labels": {"region": "eu"}}
    await ok(cells.berlin, "POST /cells", body)
    await cells.settle()

    listed = (await ok(cells.berlin, "GET /cells"))["items"]
    assert {(it["name"], it["state"], it["at_most"], it["behind_since"]) for it in listed} == {
        ("hub", "joined", "cluster-admin", None),
        ("rome", "joined", "viewer", None),
    }
    membership = await ok(cells.rome, "GET /federation/membership")
    assert (membership["hub_name"], membership["labels"]) == ("hub", {"region": "eu"})
    assert not cells.cell("rome").secret
    again = await send(cells.oslo, "POST /cells", body)
    assert "unknown, used" in again.json()["detail"]
    assert not cells.oslo.state.count(Cell)


async def test_a_limited_key_gives_a_hub_no_more_than_it_has(cells: Federation) -> None:
    await ok(cells.rome, "POST /service-accounts", {"name": "ups"})
    await ok(cells.rome, "POST /service-accounts/ups/actions/grant", {"role": "cluster-admin"})
    limits = {"name": "ups", "service_account": "ups", "scopes": ["cluster:read", "cluster:write"]}
    key = (await ok(cells.rome, "POST /api-keys", limits))["token"]

    async def status(request: str, cap: str) -> int:
        return (await send(cells.rome, request, {"at_most": cap}, key)).status_code

    assert await status("POST /federation/join-tokens", "cluster-admin") == 403
    token = await cells.token(cells.rome, at_most="operator")
    await ok(cells.berlin, "POST /cells", {"name": "rome", "token": token})
    await cells.settle()
    assert await status("PATCH /federation/membership", "cluster-admin") == 403
    assert await status("PATCH /federation/membership", "viewer") == 200


async def test_a_token_ends_after_15_minutes_or_with_the_next(cells: Federation) -> None:
    replaced, expired = await cells.token(cells.rome), await cells.token(cells.rome)
    first = await send(cells.berlin, "POST /cells", {"name": "rome", "token": replaced})
    cells.clock.at += timedelta(minutes=15)
    second = await send(cells.berlin, "POST /cells", {"name": "rome", "token": expired})

    assert (first.status_code, second.status_code) == (409, 409)


@pytest.mark.parametrize(
    ("token", "reason"),
    [("nct_AAAA", "not a whole token"), ("ä", "not a whole"), ("njt_a_b_c", "release 0.6 cannot")],
)
async def test_a_bad_token_is_explained(cells: Federation, token: str, reason: str) -> None:
    answer = await send(cells.berlin, "POST /cells", {"name": "rome", "token": token})

    assert answer.status_code == 422
    assert reason in answer.text


async def test_the_hub_trusts_only_the_ca_of_the_token(cells: Federation) -> None:
    token = await cells.token(cells.rome, endpoints=[cells.oslo.url])
    answer = await send(cells.berlin, "POST /cells", {"name": "rome", "token": token})

    assert answer.json()["code"] == "cell_unreachable"
    assert cells.oslo.link.requests == 0


async def test_the_dry_run_lists_every_clash_and_changes_nothing(cells: Federation) -> None:
    for site in (cells.berlin, cells.rome):
        for path, name in (("tenants", "web"), ("tenants", "shop"), ("users", "ada")):
            await ok(site, f"POST /{path}", {"name": name})
    await ok(cells.rome, "POST /tenants", {"name": "lab"})
    await ok(cells.rome, "POST /users", {"name": "ada.berlin"})
    token = await cells.token(cells.rome, same=["web", "lab"])
    body = {"name": "rome", "token": token, "hub_name": "berlin"}
    before = cells.berlin.state.revision, cells.rome.state.revision

    plan = await ok(cells.berlin, "POST /cells?dry_run=true", body)

    assert [(it["name"], it["becomes"], it["shared"]) for it in plan["clashes"]] == [
        ("default", "default.berlin", False),
        ("shop", "shop.berlin", False),
        ("web", "web", True),
        ("ada", "ada.berlin2", False),
    ]
    assert plan["unmatched"] == ["lab"]
    assert (cells.berlin.state.revision, cells.rome.state.revision) == before


async def test_a_member_is_no_hub_and_has_one_hub(cells: Federation) -> None:
    early = await cells.token(cells.berlin)
    await cells.join(cells.rome)
    body = {"name": "oslo", "token": await cells.token(cells.oslo)}

    assert "cannot be a hub" in (await send(cells.rome, "POST /cells", body)).text
    assert "only one" in (await send(cells.rome, "POST /federation/join-tokens", {})).text
    assert "is a hub" in (await send(cells.berlin, "POST /federation/join-tokens", {})).text
    itself = await send(cells.berlin, "POST /cells", {"name": "twin", "token": early})
    assert "the same cell id" in itself.text


async def test_a_copy_of_a_cell_is_refused(cells: Federation) -> None:
    await cells.join(cells.rome)
    twin = Site("twin", cells.rome.cell_id, cells.clock, cells.calls)
    body = {"name": "twin", "token": await cells.token(twin)}

    assert "cell rome has the same cell id" in (await send(cells.berlin, "POST /cells", body)).text


async def test_nothing_joins_before_the_upgrade_is_finalized(cells: Federation) -> None:
    body = {"name": "rome", "token": await cells.token(cells.rome)}
    for site, request in ((cells.oslo, "/federation/join-tokens"), (cells.berlin, "/cells")):
        cluster = site.state.cluster()
        assert cluster is not None
        site.state.put(replace(cluster, schema_level=TOPOLOGY_LEVEL - 1), 1)
        answer = await send(site, f"POST {request}", body if site is cells.berlin else {})
        assert answer.json()["code"] == "upgrade_unfinished"


async def test_the_next_leader_finishes_a_join_whose_answer_was_lost(cells: Federation) -> None:
    await ok(cells.berlin, "POST /cells", {"name": "rome", "token": await cells.token(cells.rome)})
    cells.rome.link.answers_to_lose = 1
    await cells.visit()
    assert findings(cells) == ["cell_not_joined"]

    cells.change_leader()
    cells.clock.at += timedelta(hours=1)
    await cells.settle()

    assert cells.cell("rome").state is CellState.JOINED
    assert findings(cells) == []


async def test_the_hubs_secrets_are_encrypted_again(cells: Federation) -> None:
    hub, new = cells.berlin, bytes([1]) * KEY_BYTES
    await ok(hub, "POST /cells", {"name": "rome", "token": await cells.token(cells.rome)})
    for secrets in FEATURE.secrets:
        for stored in list(hub.state.all_of(secrets.kind)):
            if any(secrets.keys(stored.record)):
                hub.state.put(secrets.reencrypt(KeyRing([new, bytes(KEY_BYTES)]), stored.record), 1)
    hub.context = replace(hub.context, encryptor=KeyRing([new]))

    await cells.settle()

    assert cells.cell("rome").directory is not None


@pytest.mark.parametrize("by_hub", [True, False])
async def test_after_leaving_the_cell_owns_everything(cells: Federation, by_hub: bool) -> None:
    await cells.join(cells.rome)
    await ok(cells.berlin, "POST /tenants", {"name": "web"})
    await ok(cells.berlin, "PATCH /tenants/web", {"cells": ["rome"]})
    await cells.user("ada", "tenant-admin", tenant="web")
    rome, session = cells.rome, await cells.login(cells.rome, "ada")
    asserted = cells.assertion("rome", await cells.login(cells.berlin, "ada"))
    await ok(rome, "POST /vms", new_vm("web-1"), asserted)

    if by_hub:
        await ok(cells.berlin, "DELETE /cells/rome")
        rome.link.answers_to_lose = 1
    else:
        await ok(rome, "DELETE /federation/membership")
    await cells.settle()

    assert (await rome.get(session)).status_code == 401
    assert (await rome.get(asserted)).json()["code"] == "not_member"
    assert (await rome.log_in()).status_code == 401
    assert (await ok(rome, "GET /tenants/web"))["from_hub"] is False
    await ok(rome, "PATCH /users/ada", {"disabled": False})
    assert await roles(rome, "ada") == {"web": "operator"}
    assert (await rome.get(session)).status_code == 401
    await ok(rome, "GET /vms/web-1", token=await cells.login(rome, "ada"))
    left = cells.berlin.state.named(Cell, "rome")
    assert left is None if by_hub else left is not None and left.state is CellState.LEFT


async def test_the_leader_of_a_member_finishes_a_long_leave(cells: Federation) -> None:
    await cells.join(cells.rome)
    rome = cells.rome
    for number in range(150):
        user = User(
            id=f"user-{number}",
            name=f"u{number}",
            created_at=BORN,
            updated_at=BORN,
            roles={"*": Role.VIEWER},
        )
        cells.berlin.state.put(user, 1)
    await cells.user("ada", "operator", cell="rome")
    session = await cells.login(rome, "ada")

    await ok(rome, "DELETE /federation/membership")
    assert rome.state.count(HubCopy) > 0
    assert (await rome.get(session, "/vms")).status_code == 403
    keeping = keep_cells(rome.context.state, lambda: rome.context, rome.submit, DirectoryChanges())
    loop = asyncio.create_task(keeping)
    await asyncio.sleep(0)
    loop.cancel()

    assert rome.state.find(Membership, MEMBERSHIP) is None
    assert {(it.record.disabled, it.record.hub_id) for it in rome.state.all_of(User)} == {
        (True, "")
    }


async def test_an_unreachable_cell_is_told_later_or_forgotten(cells: Federation) -> None:
    for site in (cells.rome, cells.oslo):
        await cells.join(site)
        site.link.cut()
        await ok(cells.berlin, f"DELETE /cells/{site.name}")
    await cells.settle()
    assert findings(cells) == ["cell_not_joined"] * 2
    assert "remove oslo, rome first" in (await send(cells.berlin, "DELETE /cells/berlin")).text

    await ok(cells.berlin, "POST /cells/oslo/actions/forget")
    cells.rome.link.restore()
    await cells.settle()
    await ok(cells.berlin, "DELETE /cells/berlin")

    assert cells.rome.state.find(Membership, MEMBERSHIP) is None
    await ok(cells.berlin, "POST /federation/join-tokens", {})


async def test_joining_again_revives_nothing(cells: Federation) -> None:
    await cells.join(cells.rome)
    await cells.user("ada", "operator", cell="rome")
    earlier = cells.assertion("rome", await cells.login(cells.berlin, "ada"))
    await ok(cells.berlin, "DELETE /cells/rome")
    await cells.settle()

    await cells.join(cells.rome)
    assert await roles(cells.rome, "ada.berlin") is None
    await cells.grant("ada", "viewer", cell="rome")

    assert (await cells.rome.get(earlier)).status_code == 401
    assert (await cells.rome.log_in(user="ada", password=PASSWORD)).status_code == 401
    assert await roles(cells.rome, "ada.berlin") == {None: "viewer"}

"""Tests situations in which other multi-cluster products have failed."""

from __future__ import annotations

from datetime import timedelta

import pytest

from controlplane.features.federation.checks import cell_figures
from tests.worlds.features.joined_cells import Federation, ok, roles, send

IN_ROME = {"X-Novacron-Cell": "rome"}


@pytest.fixture
async def cells() -> Federation:
    cells = Federation()
    await cells.join(cells.rome)
    await cells.user("ada", "operator", cell="rome")
    return cells


async def test_a_first_request_before_the_copy_is_refused_only_until_it_arrives(cells) -> None:
    await cells.user("bob", "viewer", tenant="default")
    token = await cells.login(cells.berlin, "bob")
    await ok(cells.berlin, "POST /users/bob/actions/grant", {"role": "viewer", "cell": "rome"})

    early = await send(cells.berlin, "GET /vms", token=token, **IN_ROME)
    await cells.settle()

    assert early.status_code == 403
    assert (await send(cells.berlin, "GET /vms", token=token, **IN_ROME)).is_success


async def test_a_cell_that_was_removed_after_the_hubs_backup_joins_again(cells) -> None:
    backup = cells.back_up()
    await ok(cells.berlin, "DELETE /cells/rome")
    await cells.settle()
    cells.restore(backup)
    await cells.settle()
    assert (await ok(cells.berlin, "GET /cells/rome"))["state"] == "left"
    assert (await ok(cells.rome, "GET /users/ada"))["disabled"]

    await ok(cells.berlin, "DELETE /cells/rome")
    await cells.settle()
    await cells.join(cells.rome)
    await cells.grant("ada", "viewer", cell="rome")

    token = await cells.login(cells.berlin, "ada")
    assert (await send(cells.berlin, "GET /vms", token=token, **IN_ROME)).is_success
    assert await roles(cells.rome, "ada.berlin") == {None: "viewer"}


async def test_new_leaders_and_repeated_grants_leave_one_copy(cells) -> None:
    for _ in range(3):
        cells.change_leader()
        await cells.revoke("ada", cell="rome")
        await cells.grant("ada", "operator", cell="rome")

    users = (await ok(cells.rome, "GET /users"))["items"]

    assert [user["name"] for user in users if user["from_hub"]] == ["ada"]


async def test_a_cell_that_is_cut_off_has_figures_for_alerts(cells) -> None:
    def figures() -> list[int]:
        rows = cell_figures(cells.berlin.state, cells.clock.now() + timedelta(seconds=40))
        assert all(row.keys() == {("rome",)} for row in rows.values())
        names = ("novacron_cell_unreachable", "novacron_cell_behind_seconds")
        return [round(rows[name]["rome",]) for name in names]

    assert figures() == [0, 0]
    cells.rome.link.cut()
    await cells.settle()
    assert figures() == [1, 0]
    await cells.revoke("ada", cell="rome")
    assert figures() == [1, 40]
    cells.rome.link.restore()
    await cells.settle()
    assert figures() == [0, 0]


@pytest.mark.parametrize("is_limited", [False, True])
async def test_a_foreign_tenant_looks_like_a_missing_one(cells, is_limited: bool) -> None:
    for name in ("web", "shop"):
        await ok(cells.berlin, "POST /tenants", {"name": name})
    for name in ("web", "shop", "default"):
        await ok(cells.berlin, f"PATCH /tenants/{name}", {"cells": ["rome"]})
    await cells.user("bob", "operator", tenant="web")
    token = await cells.login(cells.berlin, "bob")
    if is_limited:
        await cells.grant("bob", "operator", cell="rome")
        key = {"name": "ci", "tenant": "web"}
        token = (await ok(cells.berlin, "POST /api-keys", key, token))["token"]

    for name in ("shop", "ghost", "default", "hub:default"):
        headers = {**IN_ROME, "X-Novacron-Tenant": name}
        answer = await send(cells.berlin, "GET /vms", token=token, **headers)
        assert answer.json()["detail"] == f"there is no tenant {name!r}"

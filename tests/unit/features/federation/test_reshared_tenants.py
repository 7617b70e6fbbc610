"""Tests roles that ended with their tenant's sharing, after a restore of the hub."""

from __future__ import annotations

import pytest

from tests.worlds.features.joined_cells import Federation, ok, roles


@pytest.mark.parametrize("is_shared_before_restore", [True, False])
async def test_sharing_again_restores_only_roles_not_known_as_revoked(
    is_shared_before_restore: bool,
) -> None:
    cells = Federation()

    async def share(*names: str) -> None:
        await ok(cells.berlin, "PATCH /tenants/default", {"cells": names})
        await cells.settle()

    await cells.join(cells.rome, same=["default"])
    await share("rome")
    for name in ("kept", "revoked"):
        await cells.user(name, "operator", tenant="default")
    backup = cells.back_up()
    await share()
    if is_shared_before_restore:
        await cells.revoke("revoked", tenant="default")
        await share("rome")
    cells.restore(backup)
    await cells.settle()
    await share("rome")

    assert await roles(cells.rome, "kept") == {"default": "operator"}
    assert (await roles(cells.rome, "revoked") is None) == is_shared_before_restore

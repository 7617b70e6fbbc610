"""Tests the index of a real hub: over TLS, and with a link that stalls."""

from __future__ import annotations

from contextlib import AsyncExitStack

import pytest

from tests.integration.replica_api import BASE
from tests.worlds.features.global_index import until
from tests.worlds.integration.federation import Lab

pytestmark = pytest.mark.etcd


async def test_a_hub_lists_and_follows_a_real_cell() -> None:
    async with AsyncExitStack() as stack:
        lab = Lab(stack)
        await lab.start("berlin")
        rome = await lab.start("rome")
        await rome.api.done(await rome.api.create("web"))
        await lab.join("rome")
        ada = await lab.client(await lab.user("ada", "*"))

        async def vms() -> list[tuple[str, str, str, bool]]:
            items = (await ada.send("GET", f"{BASE}/federation/vms")).json().get("items", ())
            return [(vm["cell"], vm["name"], vm["phase"], vm["stale"]) for vm in items]

        await until(vms, [("rome", "web", "Running", False)])
        await rome.api.done(await rome.api.create("db"))
        await rome.api.done(await rome.api.delete("web"))
        await until(vms, [("rome", "db", "Running", False)])
        summary = (await ada.send("GET", f"{BASE}/federation/summary")).json()
        assert [(part["cell"], part["vms"]["total"]) for part in summary["items"]] == [
            ("berlin", 0),
            ("rome", 1),
        ]

        lab.links["rome"].stall()
        await until(vms, [("rome", "db", "Running", True)])
        lab.links["rome"].restore()
        await until(vms, [("rome", "db", "Running", False)])

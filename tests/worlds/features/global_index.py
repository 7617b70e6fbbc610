"""Runs the index of all cells for a world without a replica, and fills cells for it."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path

from controlplane.features.federation.index.slot import IndexSlot
from controlplane.features.federation.reconcilers.index_job import keep_index
from tests.worlds.api.tenant_world import ALERT
from tests.worlds.api.world import World, new_vm
from tests.worlds.features.federation import Site
from tests.worlds.features.joined_cells import Federation, ok, send

TENANT = "X-Novacron-Tenant"
WAIT_LIMIT_S = 20.0


@asynccontextmanager
async def running_index(hub: World, file: Path) -> AsyncIterator[None]:
    """Run a hub's index during the block, which begins once the file is open."""
    slot = hub.context.ports[IndexSlot]
    slot.path = file
    async with asyncio.TaskGroup() as tasks:
        job = tasks.create_task(keep_index(hub.state, slot, lambda: hub.context))
        while slot.index is None or not slot.index.feeds:  # noqa: ASYNC110 - it has no such event
            await asyncio.sleep(0.01)
        try:
            yield
        finally:
            job.cancel()


async def until(look: Callable[[], Awaitable[object]], expected: object) -> None:
    """Wait until the index gives the expected result."""
    deadline_s = asyncio.get_running_loop().time() + WAIT_LIMIT_S
    while (found := await look()) != expected:
        assert asyncio.get_running_loop().time() < deadline_s, f"{found} is not {expected}"
        await asyncio.sleep(0.02)


async def create_vm(site: Site, name: str, tenant: str = "default") -> None:
    answer = await send(site, "POST /vms", new_vm(name), **{TENANT: tenant})
    assert answer.is_success, answer.text


async def furnished() -> Federation:
    """Return three cells with a node, an alert and a VM in each tenant.

    Rome shares ``web`` and ``db``, and has a ``shop`` that is not the hub's. Oslo shares
    ``default`` and ``shop``.
    """
    cells = Federation()
    owned = {
        cells.berlin: ("web", "db", "shop"),
        cells.rome: ("web", "db", "shop"),
        cells.oslo: ("shop",),
    }
    for site, tenants in owned.items():
        site.join(f"{site.name}-n1")
        site.state.put(ALERT, site.state.revision)
        await create_vm(site, "default-1")
        for tenant in tenants:
            await ok(site, "POST /tenants", {"name": tenant})
            await create_vm(site, f"{tenant}-1", tenant)
    await cells.join(cells.rome, same=["web", "db"])
    await cells.join(cells.oslo, same=["default", "shop"], at_most="viewer")
    for tenant, cell in {"web": "rome", "db": "rome", "default": "oslo", "shop": "oslo"}.items():
        await ok(cells.berlin, f"PATCH /tenants/{tenant}", {"cells": [cell]})
    await cells.settle()
    return cells

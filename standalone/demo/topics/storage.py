"""Adds volumes, one of them unused, and a snapshot."""

from __future__ import annotations

from standalone.demo.builder import HISTORY_DAYS, Builder, Step
from standalone.demo.topics.tenants import ANALYTICS
from standalone.simulated_node import SHARED_POOL

# Tenant, size in GiB, and the VM to attach to.
VOLUMES = {
    "file-shares": ("default", 400, "files"),
    "mailboxes": ("default", 150, "mail"),
    "old-exports": ("default", 100, ""),
    "warehouse-data": (ANALYTICS, 500, "warehouse"),
}


async def _create_volumes(builder: Builder) -> None:
    for name, (tenant, size_gib, vm) in VOLUMES.items():
        await builder.post("/volumes", tenant, name=name, size_gib=size_gib, pool=SHARED_POOL)
        if vm:
            await builder.post(f"/volumes/{name}/actions/attach", tenant, vm=vm)


async def _take_snapshot(builder: Builder) -> None:
    await builder.post("/vms/shop-web-1/snapshots", name="before-upgrade")


STEPS = (Step(HISTORY_DAYS, _create_volumes), Step(5, _take_snapshot))

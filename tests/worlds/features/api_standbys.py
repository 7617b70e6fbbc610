"""Shares the fixtures of ``tests/unit/features/standbys/test_api_standbys.py``."""

from __future__ import annotations

from typing import Any

from shared.model import DEFAULT_TENANT
from shared.records.identity import Role
from tests.worlds.api.tenant_world import make_user, token_of
from tests.worlds.api.world import World, new_vm

GOLD = {"tier": "gold"}
START = "vms/web-1/actions/start-from-standby"


async def call(world: World, method: str, path: str, body: Any = None, token: str = "") -> Any:
    async with world.client(token=token) as client:
        return (await client.request(method, f"/api/v1/{path}", json=body)).json()


async def world_with(*names: str) -> World:
    """Return a cluster with the nodes n1 and n2; VMs of 4 GiB with the label run on the first."""
    world = World()
    first, _ = world.join("n1"), world.join("n2")
    for name in names:
        body = new_vm(name, disks=[{"name": "root", "size_gib": 4}])
        world.run((await call(world, "POST", "vms", body))["target"], first)
    return world


def member(world: World) -> str:
    return token_of(world, make_user(world, "ada", {DEFAULT_TENANT: Role.OPERATOR}))

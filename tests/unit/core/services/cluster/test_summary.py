"""The summary: numbers of objects, the room for more, and whether a node may fail."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.services.cluster import summary
from controlplane.services.context import ROLES, Permission
from controlplane.services.placement import headroom
from shared.errors import Unavailable
from shared.model import Node, NodeState, Power
from shared.parts.node_power import NodeOff, OffProof
from tests.worlds.api.summary import add_vm, world
from tests.worlds.api.world import BORN, World, new_vm

__all__ = ["world"]

NO_LIMITS = {"overcommit": 1, "keep_free_percent": 0}


async def read(world: World, tenant: str = "default") -> dict[str, Any]:
    """Return the summary of now, not one that was kept."""
    world.clock.at += timedelta(seconds=headroom.HEADROOM_TTL_S)
    async with world.client() as client:
        headers = {"X-Novacron-Tenant": tenant}
        answer = await client.get("/api/v1/summary", headers=headers)
    found: dict[str, Any] = answer.raise_for_status().json()
    return found


async def test_vms_are_counted_by_phase_and_tenant(world: World) -> None:
    add_vm(world, "a", "n1")
    stopped = add_vm(world, "b", "n2")
    spec = replace(stopped.spec, power=Power.STOPPED)
    world.state.put(replace(stopped, spec=spec, status=replace(stopped.status, attempt=None)), 9)
    add_vm(world, "c", "n2", tenant="tenant-2")
    async with world.client() as client:
        await client.post("/api/v1/vms", json=new_vm("new"))

    own = await read(world)

    phases = {"pending": 1, "running": 1, "stopped": 1}
    assert own["vms"] == {"total": 3, "by_phase": phases, "waiting": 0}
    assert own["operations"] == {"open": 1, "failed_last_day": 0}
    assert (await read(world, "*"))["vms"]["total"] == 4


async def test_nodes_and_room_are_those_of_the_whole_cluster(world: World) -> None:
    vm = add_vm(world, "a", "n1", tenant="tenant-2")
    n2, n3 = (world.state.named(Node, name) for name in ("n2", "n3"))
    assert n2 is not None
    assert n3 is not None
    world.state.put(replace(n2, state=NodeState.SILENT, cordoned=True), 7)
    off = NodeOff(at=BORN, by="ada", proof=OffProof.PERSON)
    world.state.put(replace(n3, state=NodeState.SILENT, boot_id="off b", off=off), 8)

    found = await read(world)

    assert found["nodes"] == {"total": 3, "ready": 1, "silent": 1, "off": 1, "cordoned": 1}
    room = found["room"]
    assert room["vcpus"] == {"capacity": 2 * 16, "allocated": vm.spec.vcpus}
    assert room["memory_mib"]["capacity"] == 2 * (8192 - 512)
    assert room["memory_mib"]["allocated"] > vm.spec.memory_mib
    assert room["pools"] == [
        {"name": "default", "capacity_gib": 200, "free_gib": 180, "shared": False, **NO_LIMITS},
        {"name": "san", "capacity_gib": 500, "free_gib": 400, "shared": True, **NO_LIMITS},
    ]


async def test_the_room_for_a_vm_and_for_a_loss(world: World) -> None:
    found = await read(world)
    assert found["can_lose_any_node"] is True
    assert found["largest_vm"]["vcpus"] == 4
    assert found["largest_vm"]["node_name"] == "n1"

    for number in range(9):  # Three of 2 GiB on each node, which holds no fourth.
        add_vm(world, f"vm-{number}", f"n{number % 3 + 1}")
    full = await read(world)
    assert (full["can_lose_any_node"], full["cannot_lose"]) == (False, ["n1", "n2", "n3"])
    assert full["largest_vm"]["memory_mib"] < 2048


async def test_summary_says_that_a_single_node_cannot_be_lost() -> None:
    world = World()
    world.join("n1")
    found = await read(world)
    assert (found["can_lose_any_node"], found["cannot_lose"]) == (False, [])


async def test_summary_hides_nodes_from_users_who_may_not_see_them(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    add_vm(world, "a", "n1")
    monkeypatch.setitem(ROLES, "admin", frozenset(Permission) - {Permission.NODES_READ})

    found = await read(world)

    assert found["vms"]["total"] == 1
    assert found["nodes"] is found["room"] is found["largest_vm"] is None
    assert found["can_lose_any_node"] is None
    assert found["cannot_lose"] == []


async def test_summary_is_sent_again_only_after_a_change(world: World) -> None:
    async with world.client() as client:
        first = await client.get("/api/v1/summary")
        tag = {"If-None-Match": first.headers["ETag"]}
        world.clock.at += timedelta(seconds=20)
        world.state.advanced(world.state.revision + 5)  # Something else has changed.
        assert (await client.get("/api/v1/summary", headers=tag)).status_code == 304
        add_vm(world, "a", "n1")
        world.clock.at += timedelta(seconds=20)
        changed = await client.get("/api/v1/summary", headers=tag)
    assert changed.status_code == 200
    assert changed.json()["vms"]["total"] == 1


async def test_planning_is_not_repeated_for_each_change(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    planned = 0
    snapshot_now = headroom.snapshot_now

    async def counted(context: Any) -> Any:
        nonlocal planned
        planned += 1
        return await snapshot_now(context)

    monkeypatch.setattr(headroom, "snapshot_now", counted)
    async with world.client() as client:
        for number in range(5):
            add_vm(world, f"vm-{number}", "n1")
            world.clock.at += timedelta(seconds=summary.CACHE_TTL_S)
            answer = await client.get("/api/v1/summary")
            assert answer.json()["vms"]["total"] == number + 1
    assert planned == 1


async def test_a_history_that_cannot_be_read_leaves_the_rest(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def broken(wanted: object) -> object:
        raise Unavailable("the disk is full")

    monkeypatch.setattr(world.history, "operations", broken)
    assert (await read(world))["operations"] == {"open": 0, "failed_last_day": None}

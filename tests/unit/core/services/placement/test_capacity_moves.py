"""Tests what the API and the command say of the moves after which a waiting VM fits."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.commands.upgrade import STORAGE_LEVEL
from controlplane.commands.vm.attempts import NotePlacement
from controlplane.services.placement.capacity_moves import PLANS_MAX
from shared.model import DEFAULT_TENANT
from shared.parts.inventory import MigrationFacts
from shared.records.cluster import Cluster
from shared.records.identity import Role
from tests.worlds.api.summary import POOLS
from tests.worlds.api.tenant_world import make_user, token_of
from tests.worlds.api.world import World, new_vm
from tests.worlds.cli.capacity import CAPACITY
from tests.worlds.cli.fake_api import Cli, FakeApi, a_vm
from tests.worlds.cli.fixtures import api, cell, cli
from tests.worlds.cli.vm import NO_PLAN
from tests.worlds.scheduler.reserved_capacity import run_for

__all__ = ["api", "cell", "cli"]

FITS = {"node": "node-1", "node_name": "n1", "moves": 2, "copy_gib": 80.0}
LINE = "web-1 fits after 2 moves (80 GiB), on n1: novacron cluster rebalance --for "


async def fragmented(pool: str = "san", waiting: int = 1) -> World:
    """Return two nodes of 8 GiB with a VM of 2 GiB each, for which VMs of 6 GiB wait."""
    world, able = World(), MigrationFacts(address="a", relay="a:1", tls=True)
    sizes = {"n1": 2048, "n2": 2048} | {f"big-{n}": 6144 for n in range(waiting)}
    disks = [{"name": "root", "size_gib": 10, "pool": pool}]
    nodes = {n: world.join(n, memory_mib=8192, pools=POOLS, migration=able) for n in ("n1", "n2")}
    async with world.client() as client:
        for name, size in sizes.items():
            made = await client.post("/api/v1/vms", json=new_vm(name, memory_mib=size, disks=disks))
            vm_id = made.raise_for_status().json()["target"]
            if name in nodes:
                world.run(vm_id, nodes[name])
            else:
                world.apply(NotePlacement(vm_id=vm_id, message="no room"))
    return world


async def read(world: World, path: str, token: str = "") -> Any:
    async with world.client(token=token) as client:
        return (await client.get(f"/api/v1/{path}")).raise_for_status().json()


@pytest.mark.parametrize(("pool", "gib", "copy_disks"), [("san", 2, False), ("default", 12, True)])
async def test_explain_and_capacity_name_the_moves(pool: str, gib: int, copy_disks: bool) -> None:
    world = await fragmented(pool)

    room = (await read(world, "vms/big-0/placement"))["fits_after"]

    assert (room["node_name"], room["moves"]) == ("n1", 1)
    assert (room["copy_gib"], room["copy_disks"]) == (gib, copy_disks)
    assert (await read(world, "capacity"))["waiting"][0]["fits_after"] == room
    assert (await read(world, "vms/n1/placement"))["fits_after"] is None


async def test_moves_are_planned_for_the_first_waiting_vms_only() -> None:
    world = await fragmented(waiting=PLANS_MAX + 1)

    waiting = (await read(world, "capacity"))["waiting"]

    assert [bool(vm["fits_after"]) for vm in waiting] == [True] * PLANS_MAX + [False]


async def test_explain_says_that_room_is_being_made() -> None:
    world = await fragmented()
    big, n2 = world.state.vm_id_by_name("default", "big-0"), world.state.node_id_by_name("n2")
    world.state.put(run_for(big or "", n2 or ""), world.state.revision + 1)

    room = (await read(world, "vms/big-0/placement"))["fits_after"]

    assert (room["node_name"], room["under_way"]) == ("n2", True)


async def test_a_tenants_user_hears_of_no_moves() -> None:
    world = await fragmented()
    assert (await read(world, "vms/big-0/placement"))["fits_after"] is not None

    token = token_of(world, make_user(world, "tina", {DEFAULT_TENANT: Role.TENANT_ADMIN}))
    assert (await read(world, "vms/big-0/placement", token))["fits_after"] is None


async def test_no_moves_are_named_before_the_upgrade_is_finalized() -> None:
    world = await fragmented()
    (stored,) = world.state.all_of(Cluster)
    world.state.put(replace(stored.record, schema_level=STORAGE_LEVEL - 1), stored.revision)

    assert (await read(world, "vms/big-0/placement"))["fits_after"] is None
    assert (await read(world, "capacity"))["waiting"][0]["fits_after"] is None


@pytest.mark.parametrize(
    ("more", "line"),
    [
        ({}, f"{LINE}web-1"),
        ({"copy_disks": True}, f"{LINE}web-1 --copy-disks"),
        (
            {"under_way": True},
            "web-1 will fit on n1 after the current rebalancing (novacron op ls)",
        ),
    ],
)
def test_vm_explain_names_the_command(
    cli: Cli, api: FakeApi, more: dict[str, bool], line: str
) -> None:
    api.on("GET", "vms/web-1/placement", {**NO_PLAN, "fits_after": FITS | more})
    api.on("GET", "vms/web-1", a_vm(phase="Pending", node=None, node_name=None))

    assert cli.run("vm", "explain", "web-1") == 0

    assert cli.stdout.splitlines()[-1] == line


@pytest.mark.parametrize(("options", "reference"), [((), "web-1"), (("--all-tenants",), "vm-1")])
def test_capacity_show_names_the_command(
    cli: Cli, api: FakeApi, options: tuple[str, ...], reference: str
) -> None:
    waiting = [{**CAPACITY["waiting"][0], "vm": "vm-1", "fits_after": FITS}]
    api.on("GET", "capacity", {**CAPACITY, "waiting": waiting})

    assert cli.run(*options, "capacity", "show") == 0

    assert cli.stdout.splitlines()[-1] == LINE + reference

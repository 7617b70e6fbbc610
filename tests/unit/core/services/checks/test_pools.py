"""A guest that waits for its pool is not shown as healthy."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from controlplane.commands.node.nodes import ReportInventory
from shared.derived.problems import problem
from shared.model import AttemptState, NodeState, Power
from shared.parts.inventory import PoolFacts
from shared.parts.pools import CephSource
from shared.records.pools import Pool
from tests.worlds.api.findings import Cell
from tests.worlds.api.world import BORN

POOL = "default"
HUNG = {POOL: "unresponsive"}
WEB = "/api/v1/vms/web"


async def is_counted(cell: Cell) -> bool:
    return any(finding["code"] == "vms" for finding in await cell.found())


async def fault_code(cell: Cell) -> str | None:
    async with cell.client() as client:
        fault = (await client.get(WEB)).json()["status"]["fault"]
    return fault and fault["code"]


@pytest.mark.parametrize(
    ("cause", "state", "remedy"),
    [
        ("unresponsive", "does not respond", "vm stop web, novacron vm migrate web, novacron vm"),
        ("full", "is full", "raise the quota"),
    ],
)
async def test_guest_in_a_stalled_pool_is_named_everywhere(cause, state, remedy) -> None:
    cell, detail = Cell(), f"pool {POOL} {state}: the guest waits for its disk I/O"
    async with cell.client() as client:
        known = {"If-None-Match": (await client.get(WEB)).headers["etag"]}
        cell.change_inventory(stalled_pools={POOL: cause})
        status = (await client.get(WEB, headers=known)).json()["status"]
        (row,) = (await client.get("/api/v1/vms?view=row")).json()["items"]

    assert (status["phase"], status["fault"]["detail"]) == ("Running", detail)
    assert row["waits"] == {"code": "pool_stalled", "message": detail}
    (found,) = await cell.bad()
    assert (found["verdict"], found["subject"], found["detail"]) == ("failed", "VM web", detail)
    assert remedy in found["remedy"]
    assert not await is_counted(cell)


async def test_stall_concerns_only_running_guests_with_disks_in_the_pool() -> None:
    cell = Cell()
    cell.change_inventory(stalled_pools={"other": "full"})
    assert (await fault_code(cell), await is_counted(cell)) == (None, True)

    cell.change_inventory(stalled_pools=HUNG)
    cell.change_spec(power=Power.STOPPED)
    cell.change_vm(attempt=replace(cell.vm().status.attempt, state=AttemptState.ENDED))
    assert (await fault_code(cell), await is_counted(cell)) == (None, True)


async def test_stall_hides_neither_a_pause_nor_an_unreachable_node() -> None:
    cell = Cell()
    cell.change_inventory(stalled_pools=HUNG)
    cell.change_node("n1", state=NodeState.SILENT)
    assert await fault_code(cell) is None

    cell.change_node("n1", state=NodeState.READY)
    cell.change_vm(fault=problem("disk_io_error", "paused"))
    assert await fault_code(cell) == "disk_io_error"


@pytest.mark.parametrize(("unavailable", "counted"), [(True, False), (None, False), (False, True)])
async def test_vm_counts_only_if_its_node_reaches_the_pool(unavailable, counted) -> None:
    """As agents of 0.7 report it; None is a pool that has never answered."""
    cell = Cell()
    facts = PoolFacts(name=POOL, capacity_gib=9, free_gib=0, unavailable=bool(unavailable))
    cell.change_inventory(pools=() if unavailable is None else (facts,), pool_faults={POOL: "why"})

    assert await is_counted(cell) is counted


async def test_remedy_for_a_ceph_pool_is_about_ceph() -> None:
    cell, source = Cell(), CephSource(monitors=("a",), pool="vms", user="u")
    pool = Pool(id="pool-1", name="fast", created_at=BORN, updated_at=BORN, ceph=source)
    cell.state.put(pool, cell.state.revision + 1)
    cell.change_inventory(pool_faults={"fast": "does not respond"})

    (found,) = await cell.bad()
    assert "check ceph status" in found["remedy"]


def test_each_change_of_a_stall_is_one_event() -> None:
    cell = Cell()
    node, seen = cell.node("n1"), len(cell.state.history)
    restarted = {"pool_faults": {POOL: "waits for its key"}}
    stalled = {"stalled_pools": HUNG}
    for changes in (stalled, stalled | {"cpus": 3}, restarted, stalled, {}):
        inventory = replace(node.inventory, **changes)
        cell.apply(ReportInventory(node_id=node.id, inventory=inventory, foreign_domains=()))

    kinds = [entry.kind for entry in list(cell.state.history.values())[seen:]]
    assert kinds == ["node.pool_failed", "node.pool_failed", "node.pool_recovered"]

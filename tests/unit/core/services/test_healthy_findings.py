"""A finding that says "well" counts only what was seen."""

from __future__ import annotations

from msgspec.structs import replace

from shared.model import NodeState, Power
from tests.worlds.api.findings import MEMBER, Cell
from tests.worlds.api.world import new_vm


async def detail(cell: Cell, code: str) -> str | None:
    return next((each["detail"] for each in await cell.found() if each["code"] == code), None)


async def test_vm_that_has_not_started_is_not_as_wanted() -> None:
    cell = Cell()
    async with cell.client() as client:
        await client.post("/api/v1/vms", json=new_vm("new"))

    assert await detail(cell, "vms") == "1 of 2 is in the desired state"


async def test_vm_that_still_has_to_stop_is_not_as_wanted() -> None:
    cell = Cell()
    cell.change_spec(power=Power.STOPPED)

    assert await detail(cell, "vms") is None


async def test_vm_on_a_silent_node_is_not_as_wanted() -> None:
    cell = Cell()
    cell.change_node("n1", state=NodeState.SILENT)

    assert await detail(cell, "vms") is None


async def test_etcd_member_that_was_not_asked_is_not_reached() -> None:
    cell = Cell()
    cell.set_members(MEMBER, replace(MEMBER, endpoint="", reachable=False))

    assert (await detail(cell, "etcd") or "").startswith("1 member reachable")

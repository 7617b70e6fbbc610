"""A finding that says "well" counts only what was seen."""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.commands.upgrade import REVIEW_LEVEL
from shared.model import NicSpec, NodeState, Power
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


async def test_bridged_vm_is_unchecked_but_no_problem_during_an_upgrade() -> None:
    cell = Cell()
    cell.change_spec(nics=(NicSpec(network="lan"),))
    assert await detail(cell, "vms") == "1 of 1 is in the desired state"
    cluster = cell.state.cluster()
    assert cluster is not None
    cell.state.put(replace(cluster, schema_level=REVIEW_LEVEL - 1), cell.state.revision)

    assert [
        (each["verdict"], each["detail"]) for each in await cell.found() if "vm" in each["code"]
    ] == [
        (
            "well",
            "0 of 1 are in the desired state; the bridged NICs of 1 running VM are not checked "
            "until the upgrade is finalized",
        )
    ]


async def test_etcd_member_that_was_not_asked_is_not_reached() -> None:
    cell = Cell()
    cell.set_members(MEMBER, replace(MEMBER, endpoint="", reachable=False))

    assert (await detail(cell, "etcd") or "").startswith("1 member reachable")


async def test_cpu_model_is_old_only_while_a_guest_runs_without_one() -> None:
    cell = Cell()
    for name in ("n1", "n2"):
        inventory = cell.node(name).inventory
        cpu = replace(inventory.cpu, models=("x86-64-v2",))
        cell.change_node(name, inventory=replace(inventory, cpu=cpu))
    assert await detail(cell, "cpu_model_old")

    cell.change_vm(attempt=None)
    assert await detail(cell, "cpu_model_old") is None
    assert "qemu64" not in (await detail(cell, "cpu_model") or "qemu64")

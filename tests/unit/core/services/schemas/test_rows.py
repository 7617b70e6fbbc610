"""Tests the rows of VMs and nodes: the same objects as in the whole lists, in short."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.commands.node.nodes import SetNodeState
from controlplane.commands.vm.attempts import NotePlacement
from controlplane.scheduler.snapshot import build_snapshot
from controlplane.services.node import node_rows
from controlplane.services.node.node_rows import allocated
from shared.derived.vm_properties import AS_RECORDED
from shared.model import Condition, Node, NodeState, Problem, Vm
from shared.parts.adoption import Adoption, AdoptionStage
from shared.parts.inventory import ForeignLoad
from shared.parts.node_power import NodeOff, OffProof
from tests.running_vms import running_vm
from tests.worlds.api.world import BORN, SYSTEM, World, new_vm


@pytest.fixture
def world() -> World:
    return World()


async def get(world: World, path: str) -> Any:
    async with world.client() as client:
        return (await client.get(f"/api/v1/{path}")).raise_for_status().json()


def put(world: World, record: Vm | Node) -> None:
    revision = world.state.revision + 1
    world.state.put(record, revision)
    world.state.advanced(revision)


def only_vm(world: World) -> Vm:
    (versioned,) = world.state.vms.values()
    return versioned.record


def make_running_vm(world: World) -> Vm:
    node_id = world.join("n1")
    put(world, running_vm(world.ids.new("vm"), 1, node_id, "boot-n1", BORN))
    return only_vm(world)


async def test_a_vm_row_says_in_short_what_the_vm_says(world: World) -> None:
    vm = make_running_vm(world)
    (whole,) = (await get(world, "vms"))["items"]
    (row,) = (await get(world, "vms?view=row"))["items"]
    for name in ("id", "name", "tenant", "revision", "created_at", "labels", "protected", "flavor"):
        assert row[name] == whole[name], name
    status = ("phase", "node", "node_name", "generation", "addresses", "node_silent_since")
    assert [row[name] for name in status] == [whole["status"][name] for name in status]
    assert (row["phase"], row["node_name"], row["power"]) == ("Running", "n1", "running")
    assert (row["vcpus"], row["memory_mib"]) == (vm.spec.vcpus, vm.spec.memory_mib)
    assert row["disk_gib"] == sum(disk.size_gib for disk in vm.spec.disks) > 0
    assert (row["waits"], row["adoption"], row["on_node_loss"]) == (None, None, "restart")
    assert row["description"] == whole.get("description", "")


async def test_a_vm_row_has_the_first_reason_why_the_vm_is_not_as_wanted(world: World) -> None:
    async def waits() -> Any:
        return (await get(world, "vms?view=row"))["items"][0]["waits"]

    async with world.client() as client:
        await client.post("/api/v1/vms", json=new_vm())
    vm_id = only_vm(world).id
    world.apply(NotePlacement(vm_id=vm_id, message="no node has 64 MiB"))
    assert await waits() == {"code": "unschedulable", "message": "no node has 64 MiB"}
    vm = only_vm(world)
    fault = Problem(type="t", title="The disk is gone", status=500, code="disk_gone")
    put(world, replace(vm, status=replace(vm.status, fault=fault)))
    assert await waits() == {"code": "disk_gone", "message": "The disk is gone"}


async def test_a_vm_that_others_have_changed_does_not_wait(world: World) -> None:
    vm = make_running_vm(world)
    changed = Condition(type=AS_RECORDED, status=False, reason="memory", message="m", since=BORN)
    put(world, replace(vm, status=replace(vm.status, conditions=(changed,))))
    assert (await get(world, "vms?view=row"))["items"][0]["waits"] is None


async def test_a_vm_row_follows_its_node(world: World) -> None:
    vm = make_running_vm(world)
    assert vm.status.node is not None
    await get(world, "vms?view=row")
    world.apply(SetNodeState(node_id=vm.status.node, state=NodeState.SILENT, by=SYSTEM))
    (row,) = (await get(world, "vms?view=row"))["items"]
    assert row["waits"]["code"] == "node_silent"
    assert row["node_silent_since"] is not None
    node = world.state.nodes[vm.status.node].record
    put(world, replace(node, off=NodeOff(at=BORN, by="ada", proof=OffProof.PERSON)))
    (row,) = (await get(world, "vms?view=row"))["items"]
    assert (row["waits"]["code"], row["node_off_since"]) == ("node_off", "2026-11-01T12:00:00Z")


@pytest.mark.parametrize(
    ("stage", "shown"), [(AdoptionStage.MANAGED, "managed"), (AdoptionStage.MARKING, "watched")]
)
async def test_a_vm_row_says_whether_an_adopted_vm_is_managed(
    world: World, stage: AdoptionStage, shown: str
) -> None:
    put(world, replace(make_running_vm(world), adoption=Adoption(stage=stage)))
    assert (await get(world, "vms?view=row"))["items"][0]["adoption"] == shown


async def test_rows_come_in_larger_pages_with_the_same_cursors(world: World) -> None:
    node_id = world.join("n1")
    for number in range(1003):
        put(world, running_vm(world.ids.new("vm"), number, node_id, "boot-n1", BORN))
    first = await get(world, "vms?view=row&limit=1000")
    assert len(first["items"]) == 1000
    rest = await get(world, f"vms?limit=500&cursor={first['next_cursor']}")
    assert [item["name"] for item in rest["items"]] == ["load-1000", "load-1001", "load-1002"]
    assert rest["revision"] == first["revision"]
    async with world.client() as client:
        for path in ("vms", "nodes"):
            refused = await client.get(f"/api/v1/{path}?limit=501")
            assert refused.status_code == 422
            assert refused.json()["errors"][0]["pointer"] == "/limit"
            assert "view=row" in refused.json()["errors"][0]["message"]
        assert (await client.get("/api/v1/vms?view=row&limit=1001")).status_code == 422
        assert (await client.get("/api/v1/vms?view=short")).status_code == 422


async def test_a_node_row_says_in_short_what_the_node_says(world: World) -> None:
    make_running_vm(world)
    (whole,) = (await get(world, "nodes"))["items"]
    (row,) = (await get(world, "nodes?view=row"))["items"]
    same = ("id", "name", "revision", "created_at", "labels", "state", "state_since", "allocated")
    assert [row[name] for name in same] == [whole[name] for name in same]
    assert row["pools"] == whole["inventory"]["pools"]
    # Four CPUs and 4,096 MiB, under the default limits.
    assert (row["vcpus"], row["memory_mib"]) == (16, 4096 - 512)
    assert row["machine"] == {"cpus": 4, "memory_mib": 4096}
    assert (row["has_power"], row["power_proven"], row["power_faults"]) == (False, False, 0)
    assert row["allocated"]["vms"] == 1


async def test_a_node_without_inventory_has_no_capacity(world: World) -> None:
    node_id = world.join("n1")
    put(world, replace(world.state.nodes[node_id].record, inventory=None))
    (row,) = (await get(world, "nodes?view=row"))["items"]
    assert (row["vcpus"], row["memory_mib"], row["machine"], row["pools"]) == (None, None, None, [])


async def test_a_silent_node_says_why_it_is_not_switched_off(world: World) -> None:
    vm = make_running_vm(world)
    assert vm.status.node is not None
    put(world, replace(vm, spec=replace(vm.spec, disks=())))  # so that it could run elsewhere
    world.apply(SetNodeState(node_id=vm.status.node, state=NodeState.SILENT, by=SYSTEM))
    (row,) = (await get(world, "nodes?view=row"))["items"]
    assert (row["state"], row["not_switched_off"]["code"]) == ("silent", "no_devices")


def test_kept_sums_follow_every_change(world: World) -> None:
    """They equal what the scheduler computes from all records."""
    loads = (ForeignLoad(name="other", vcpus=3, memory_mib=100),)
    nodes = [world.join("n1", foreign_loads=loads), world.join("n2")]

    def check(count: int) -> None:
        records = [world.state.nodes[each].record for each in nodes]
        vms = [versioned.record for versioned in world.state.vms.values()]
        views = build_snapshot(records, vms, world.context.scheduler).nodes
        found = [allocated(world.state, record) for record in records]
        assert [each.vcpus for each in found] == [views[i].allocated_vcpus for i in nodes]
        assert [each.memory_mib for each in found] == [views[i].allocated_memory_mib for i in nodes]
        assert sum(each.vms for each in found) == count

    vms = [running_vm(world.ids.new("vm"), n, nodes[0], "boot", BORN) for n in range(4)]
    for vm in vms:
        put(world, vm)
    check(4)
    moved = replace(vms[0].status, node=nodes[1], attempt=None)
    put(world, replace(vms[0], status=moved, updated_at=BORN + timedelta(seconds=1)))
    check(4)
    put(world, replace(vms[1], spec=replace(vms[1].spec, vcpus=7)))
    check(4)
    put(world, replace(world.state.nodes[nodes[1]].record, helpers=2))
    check(4)
    world.state.remove(Vm, vms[2].id)
    check(3)
    assert len(node_rows._parts[nodes[0]]) == 2

"""Tests that a standby is current, and a restart promised, only if the VM could really start."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.commands.identity.tenants import CreateTenant
from controlplane.commands.node.node_off import ConfirmOff
from controlplane.commands.resources.shares import SetShare
from controlplane.commands.vm.reports import ObserveVm
from controlplane.features.standbys.commands.series import NoteStandbyNode
from controlplane.features.standbys.services import start_checks
from controlplane.telemetry.standby_coverage import StandbyWatch
from shared.messages.protocol import VmReport
from shared.model import DiskSpec, Node, ObservedPower
from shared.parts.inventory import PoolFacts
from shared.parts.node_power import NodeLoss
from shared.parts.taints import Taint
from shared.records.identity import Tenant
from shared.records.placement_rules import PlacementRule
from tests.worlds.api.world import BORN, SYSTEM, World, inventory, new_vm
from tests.worlds.features.api_standbys import GOLD, START, call, member, world_with
from tests.worlds.features.standby_copies import (
    add_standby,
    keep_copies,
    node_id,
    put_record,
    silence,
    vm_named,
)

POOLS = (*inventory().pools, PoolFacts(name="san", capacity_gib=100, free_gib=90, shared=True))


async def protected(*names: str) -> World:
    """Return a cluster whose VMs on n1 restart from their copies on n2."""
    world = await world_with(*names)
    add_standby(world, "gold", labels=GOLD, on_node_loss=NodeLoss.RESTART)
    for name in names:
        vm_id = keep_copies(world, name, "n2", 100).vm
        world.apply(NoteStandbyNode(vm_id=vm_id, node_id=node_id(world, "n2")))
    return world


async def shown(world: World, token: str = "") -> Any:
    return (await call(world, "GET", "vms/web-1/standby", token=token))["standby"]


async def after_loss(world: World) -> tuple[bool, str]:
    answer = await call(world, "GET", "vms/web-1/node-loss")
    return answer["restarts"], answer["detail"]


async def findings(world: World) -> list[str]:
    items = (await call(world, "GET", "findings"))["items"]
    return [each["code"] for each in items if each["code"].startswith("standby")]


def change_node(world: World, name: str, **changes: Any) -> None:
    node = world.state.find(Node, node_id(world, name))
    assert node is not None
    put_record(world, replace(node, **changes))


def change_n2(**facts: Any) -> Callable[[World], None]:
    return lambda world: change_node(world, "n2", inventory=inventory(**facts))


def reserve_n2(world: World) -> None:
    tenant = Tenant(id="", name="shop", created_at=BORN, updated_at=BORN)
    shop = (world.apply(CreateTenant(tenant=tenant, by=SYSTEM)),)
    world.apply(SetShare(kind="node", object_id=node_id(world, "n2"), tenants=shop, by=SYSTEM))


def forbid_n2(world: World) -> None:
    expression = "node.labels.zone == 'b'"
    rule = PlacementRule(id="r", name="r", created_at=BORN, expression=expression, message="zone b")
    put_record(world, rule)


def switch_off(world: World) -> None:
    silence(world, "n1")
    world.apply(ConfirmOff(node_id=node_id(world, "n1"), by=SYSTEM))


REFUSALS: dict[str, Callable[[World], None]] = {
    "MiB of memory": change_n2(memory_mib=600),
    "tiny-kernel": change_n2(artefacts=()),
    "storage pool default": change_n2(pools=()),
    "not connected": lambda world: silence(world, "n2"),
    "taint": lambda world: change_node(world, "n2", taints=(Taint(key="gpu"),)),
    "reserved for other tenants": reserve_n2,
    "zone b": forbid_n2,
}


async def test_vm_with_a_usable_copy_is_current_and_restarts() -> None:
    world = await protected("web-1")
    change_node(world, "n2", cordoned=True)

    seen = await shown(world)

    assert (seen["state"], seen["restarts"], seen["copies_on"]) == ("current", True, ["n2"])
    assert await after_loss(world) == (
        True,
        "restarts from its newest copy on n2, once n1 is confirmed off by an administrator",
    )
    assert await findings(world) == []


@pytest.mark.parametrize("why", REFUSALS)
async def test_every_view_says_why_the_node_of_the_copies_would_refuse_the_vm(why: str) -> None:
    world = await protected("web-1")
    REFUSALS[why](world)

    seen, (restarts, detail) = await shown(world), await after_loss(world)
    assert (seen["state"], seen["restarts"], restarts) == ("cannot_start", False, False)
    assert "standby_cannot_start" in await findings(world)
    silence(world, "n1")
    (lost,) = (await call(world, "POST", "nodes/n1/actions/confirm-off?dry_run=true"))["vms"]
    assert lost["action"] == "wait"
    switch_off(world)
    (start,) = (await call(world, "POST", f"{START}?dry_run=true", {}))["vms"]
    for text in (seen["detail"], detail, lost["notes"][0], start["reasons"][0]["message"]):
        assert why in text


@pytest.mark.parametrize("uncached", [1000, 0], ids=["checked", "cached"])
async def test_vms_of_one_node_must_fit_together(
    uncached: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(start_checks, "UNCACHED_VMS_MAX", uncached)
    world = await protected("web-1", "web-2")
    needed_mib = vm_named(world, "web-1").spec.memory_mib
    change_n2(memory_mib=512 + 2 * needed_mib)(world)

    summary = await call(world, "GET", "standby-summary")

    assert summary["states"] == {"cannot_start": 1, "current": 1}
    assert "after 1 other VM of the same node" in summary["items"][0]["detail"]


async def test_reserved_node_names_the_copies_of_other_tenants_but_not_to_them() -> None:
    world = await protected("web-1")
    reserve_n2(world)

    assert (await call(world, "GET", "shares/node/n2"))["standby_copies"] == ["default/web-1"]
    assert "standby_on_reserved_node" in await findings(world)
    assert (await shown(world, member(world)))["detail"] == "n2 cannot start it"


async def test_copies_on_the_own_node_count_for_nothing() -> None:
    world = await world_with("web-1")
    add_standby(world, "gold", labels=GOLD)
    keep_copies(world, "web-1", "n1", 100)

    seen = await shown(world)

    assert (seen["state"], seen["copies"], seen["copies_on"]) == ("same_node", 0, ["n1"])
    assert await findings(world) == ["standby_same_node"]
    assert list((await StandbyWatch(world.state).measure(world.clock.now())).values()) == [1]


@pytest.mark.parametrize("gap", ["'orders' is not in the copy", "predates a snapshot revert"])
async def test_copy_of_other_disks_is_outdated_and_plans_say_how(gap: str) -> None:
    world = await protected("web-1")
    vm = vm_named(world, "web-1")
    if "orders" in gap:
        disks = (*vm.spec.disks, DiskSpec(name="orders", size_gib=1, volume="volume-1"))
        put_record(world, replace(vm, spec=replace(vm.spec, disks=disks)))
    else:
        put_record(world, replace(vm, disks=replace(vm.disks, change=1, rewound=1)))

    seen = await shown(world)

    assert (seen["state"], seen["restarts"]) == ("outdated", False)
    assert await findings(world) == ["standby_outdated"]
    silence(world, "n1")
    (lost,) = (await call(world, "POST", "nodes/n1/actions/confirm-off?dry_run=true"))["vms"]
    assert lost["action"] == "wait"
    assert gap in lost["notes"][-1]


async def test_plan_of_a_start_says_that_a_disk_leaves_its_shared_pool() -> None:
    world = await protected("web-1")
    change_node(world, "n1", inventory=inventory(pools=POOLS))
    vm = vm_named(world, "web-1")
    disks = (replace(vm.spec.disks[0], pool="san"),)
    put_record(world, replace(vm, spec=replace(vm.spec, disks=disks)))
    switch_off(world)

    (start,) = (await call(world, "POST", f"{START}?dry_run=true", {}))["vms"]

    assert "leaves the shared pool san" in start["notes"][1]


async def test_vm_on_shared_storage_restarts_only_where_another_node_can_run_it() -> None:
    world = World()
    first = world.join("n1", pools=POOLS)
    body = new_vm(disks=[{"name": "root", "size_gib": 4, "pool": "san"}])
    world.run((await call(world, "POST", "vms", body))["target"], first)
    assert await after_loss(world) == (False, "waits for n1: there is no other node")

    world.join("n2", pools=POOLS)
    assert (await after_loss(world))[0]

    change_n2(pools=POOLS, memory_mib=600)(world)
    assert await after_loss(world) == (
        False,
        "waits for n1: no other node can run it: insufficient_memory",
    )


async def test_new_vm_with_a_local_disk_is_promised_no_restart() -> None:
    world = await world_with()
    body = new_vm(disks=[{"name": "root", "size_gib": 4}])

    (planned,) = (await call(world, "POST", "vms?dry_run=true", body))["vms"]

    assert planned["made_as"]["on_node_loss"] == "waits for n1: its disk root is only on that node"


async def test_release_deletes_the_standby_of_the_vm_and_its_plan_says_so() -> None:
    world = await world_with("web-1")
    change_node(world, "n1", inventory=inventory(releases=True))
    vm_id = keep_copies(world, "web-1", "n2", 100).vm
    add_standby(world, "own", vm=vm_id)

    (planned,) = (await call(world, "POST", "vms/web-1/actions/release?dry_run=true"))["vms"]
    await call(world, "POST", "vms/web-1/actions/release")
    report = VmReport(
        vm_id=vm_id, generation=1, power=ObservedPower.RUNNING, permit_used=True, removed=True
    )
    world.apply(ObserveVm(node_id=node_id(world, "n1"), report=report, by=SYSTEM))

    assert planned["notes"][-2:] == [
        "its standby own is deleted",
        "the copies of its disks on other nodes are deleted",
    ]
    assert (await call(world, "GET", "standbys"))["items"] == []
    assert [series.deleting for series in world.state.standby_series_of(vm_id)] == [True]

"""Headroom: the largest VM that fits, and nodes that the cluster cannot lose."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given, settings
from msgspec.structs import replace

from controlplane.scheduler.evacuation import (
    is_to_restart,
    plan_restarts,
    restart_order,
    restarting,
)
from controlplane.scheduler.headroom import Loss, Losses, largest_vm
from controlplane.scheduler.moves import loss_blocker, restart_request
from controlplane.scheduler.planner import Planner, place
from controlplane.scheduler.request import PlacementRequest
from controlplane.scheduler.snapshot import Snapshot, build_snapshot
from controlplane.scheduler.vm_loads import loads_of
from shared.model import Node, Power, Vm
from shared.parts.node_power import NodeLoss
from shared.parts.spec_parts import HaSpec
from tests.worlds.core import slow_placement
from tests.worlds.core.lost_node import ended, gone
from tests.worlds.scheduler.headroom import SETTINGS, a_node, a_vm, cells, names


def fits(snapshot: Snapshot, vcpus: int, memory_mib: int) -> bool:
    request = PlacementRequest(
        vm_id="", tenant="default", vcpus=vcpus, memory_mib=memory_mib, uefi=True
    )
    return place(snapshot, request).node is not None


def found(nodes: list[Node], vms: list[Vm]) -> tuple[Loss, ...]:
    return tuple(
        Losses().of_each(Planner(build_snapshot(nodes, vms, SETTINGS)), nodes, restarting(vms))
    )


def test_the_largest_vm_is_as_large_as_the_scheduler_allows() -> None:
    nodes = [
        a_node("a"),
        a_node("b", memory="16384"),
        a_node("closed", memory="99999", cordon="disk"),
        a_node("away", memory="99999", state="silent"),
    ]
    snapshot = build_snapshot(nodes, [a_vm("v", "b", memory="2048")], SETTINGS)

    largest = largest_vm(snapshot, "default")

    assert largest is not None
    assert (largest.node_name, largest.vcpus) == ("b", 8)
    assert fits(snapshot, largest.vcpus, largest.memory_mib)
    assert not fits(snapshot, largest.vcpus, largest.memory_mib + 1)
    assert not fits(snapshot, largest.vcpus + 1, largest.memory_mib)


def test_there_is_no_largest_vm_where_none_fits() -> None:
    full = [a_node("a", memory="300"), a_node("b", state="silent")]

    assert largest_vm(build_snapshot(full, [], SETTINGS), "default") is None
    assert largest_vm(build_snapshot([], [], SETTINGS), "default") is None


def test_a_node_can_be_lost_if_its_vms_fit_on_the_others() -> None:
    nodes = [a_node("a"), a_node("b")]
    few = [a_vm(f"v{n}", "ab"[n % 2]) for n in range(6)]
    many = [a_vm(f"v{n}", "ab"[n % 2]) for n in range(12)]

    assert names(found(nodes, few)) == ()
    assert names(found(nodes, many)) == ("a", "b")
    assert names(found(nodes[:1], [a_vm("v", "a")])) == ("a",)
    assert names(found(nodes[:1], [])) == ()


@pytest.mark.parametrize(
    ("change", "cannot"),
    [
        ({}, ("a",)),
        ({"ha": HaSpec(restart=False)}, ()),
        ({"ha": HaSpec(on_node_loss=NodeLoss.WAIT)}, ()),
        ({"power": Power.STOPPED}, ()),
    ],
)
def test_a_vm_with_a_disk_of_its_node_counts_unless_it_is_to_wait(
    change: dict[str, Any], cannot: tuple[str, ...]
) -> None:
    nodes = [a_node("a", pools="default:100:100"), a_node("b", pools="default:100:100")]
    vm = a_vm("v", "a", disks="default:1")
    vm = replace(vm, spec=replace(vm.spec, **change), status=replace(vm.status, has_run=True))

    assert names(found(nodes, [vm])) == cannot


def test_the_vms_without_a_place_are_named_with_reasons() -> None:
    nodes = [a_node("a", labels="zone:a"), a_node("b"), a_node("c", cpus="2")]
    vms = [
        a_vm("old", "a", memory="4096"),
        a_vm("first", "a", memory="4096"),
        a_vm("pinned", "a", labels="zone:a"),
        a_vm("local", "a", disks="default:1"),
        a_vm("full", "b", memory="2048"),
        a_vm("full-2", "c", memory="4096"),
    ]
    first = vms[1]
    vms[1] = replace(first, spec=replace(first.spec, ha=HaSpec(priority=9)))

    (loss, *_) = found(nodes, vms)

    assert loss.node.name == "a"
    assert [(each.vm.name, each.lacks_room) for each in loss.stranded] == [
        ("local", False),
        ("old", True),
        ("pinned", False),
    ]
    assert loss.stranded[0].why == "its disk d0 is only on that node"
    assert loss.stranded[1].why == "no other node can run it: insufficient_memory"
    assert loss.stranded[2].why == "no other node can run it: node_labels"


def test_a_group_that_stays_together_restarts_together() -> None:
    """The members that are lost with their node do not hold the others there."""
    nodes = [a_node("a"), a_node("b"), a_node("c")]
    vms = [a_vm(f"v{n}", "a", **{"with": "db!"}) for n in range(3)]

    assert found(nodes, vms) == ()

    restarts = plan_restarts(
        Planner(after_loss(nodes, vms, nodes[0])), [(v, nodes[0]) for v in vms]
    )
    assert len({each.placement.node for each in restarts} - {None}) == 1


@settings(max_examples=150, deadline=None)
@given(cells())
def test_each_loss_is_as_the_leader_would_handle_it(cell: tuple[list[Node], list[Vm]]) -> None:
    nodes, vms = cell
    losses = Losses()
    planner = Planner(build_snapshot(nodes, vms, SETTINGS))
    for _ in range(2):  # The second time from what was kept.
        seen = {
            loss.node.id: {each.vm.id for each in loss.stranded}
            for loss in losses.of_each(planner, nodes, restarting(vms))
        }
        assert seen == {node.id: left for node in nodes if (left := restarted(nodes, vms, node))}
    assert planner.snapshot == build_snapshot(nodes, vms, SETTINGS)


def restarted(nodes: list[Node], vms: list[Vm], lost: Node) -> set[str]:
    """Lose a node, place its VMs the slow way, and return those that stay without a place."""
    lost_vms = [ended(vm) for vm in vms if vm.status.node == lost.id]
    wanted = [vm for vm in lost_vms if is_to_restart(vm, lost) and vm.spec.ha.restart]
    left = {vm.id for vm in wanted if loss_blocker(vm, lost)}
    waiting = sorted((vm for vm in wanted if vm.id not in left), key=restart_order)
    snapshot = after_loss(nodes, vms, lost)
    for vm in waiting:
        # None of them runs, so that none is where others of its group have to be.
        snapshot = snapshot.without(vm)
        snapshot.add({lost.id: replace(loads_of(vm)[lost.id], groups={})})
    for vm in waiting:
        request = restart_request(vm, lost)
        snapshot.add({lost.id: replace(loads_of(vm)[lost.id], groups={})}, sign=-1)
        chosen = slow_placement.place(snapshot, request).node
        if chosen is None:
            left.add(vm.id)
        else:
            snapshot = snapshot.with_placement(request, chosen)
    return left


def after_loss(nodes: list[Node], vms: list[Vm], lost: Node) -> Snapshot:
    """Return the cluster as it is once a node is proven off."""
    return build_snapshot(
        [gone(node) if node.id == lost.id else node for node in nodes],
        [ended(vm) if vm.status.node == lost.id else vm for vm in vms],
        SETTINGS,
    )

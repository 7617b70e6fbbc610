"""Tests the moves that make room for a VM which fits on no node."""

from __future__ import annotations

import itertools
import random
from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.scheduler.balance.make_capacity import MOVE_PRICE_GIB, CapacityPlan, plan_capacity
from controlplane.scheduler.moves import move_request
from controlplane.scheduler.place import reasons_against
from controlplane.scheduler.planner import Planner
from controlplane.scheduler.request import request_of
from controlplane.scheduler.reserved_capacity import capacity_for
from controlplane.scheduler.snapshot import build_snapshot
from controlplane.scheduler.spare import RULE, SpareCapacity
from shared.model import Power
from shared.parts.placement_policies import SpareNodes
from tests.worlds.scheduler.make_capacity import (
    SETTINGS,
    a_node,
    a_vm,
    moves,
    pinned,
    situation_for,
)

SPARING = replace(SETTINGS, spare_nodes=SpareNodes.REFUSE)


def test_the_node_is_chosen_whose_vms_cost_least_to_move() -> None:
    nodes = [a_node("a"), a_node("b"), a_node("c")]
    vms = [a_vm("one", 6, on="a"), a_vm("two", 2, on="b"), a_vm("three", 2, on="b")]
    vms += [a_vm("four", 4, on="b"), pinned("stays", 10, "c"), a_vm("big", 12)]
    situation = situation_for(nodes, vms)
    before = situation.planner.snapshot.copy()

    plan = plan_capacity(situation)

    assert (plan.node, list(moves(plan))) == ("node-b", ["four"])
    assert situation.planner.snapshot == before


def test_a_vm_that_fits_needs_no_move_and_a_stopped_one_no_room() -> None:
    assert plan_capacity(situation_for([a_node("a")], [a_vm("big", 12)])) == CapacityPlan("node-a")
    assert not plan_capacity(situation_for([a_node("a")], [a_vm("big", 12, power="stopped")])).node
    assert (
        "no node could host"
        in plan_capacity(situation_for([a_node("a")], [a_vm("big", 32)])).why_not
    )


def test_vcpus_are_freed_as_memory_is() -> None:
    vms = [a_vm(f"wide-{n}", 1 + n, on="a", vcpus="8") for n in range(4)]
    vms += [pinned("stays", 14, "b"), a_vm("big", 4, vcpus="8")]

    assert moves(plan_capacity(situation_for([a_node("a"), a_node("b")], vms))) == {"wide-0": "b"}


def test_a_pool_is_freed_only_where_disks_may_be_copied() -> None:
    nodes = [a_node("a"), a_node("b", gib=2)]
    vms = [a_vm("files", 1, on="a", disks="default:60"), a_vm("big", 4, disks="default:60")]

    assert "--copy-disks" in plan_capacity(situation_for(nodes, vms)).why_not
    (move,) = plan_capacity(situation_for(nodes, vms, copy_disks=True)).moves
    assert (move.name, move.copy_gib) == ("files", 61)


@pytest.mark.parametrize(("disks", "node"), [("default:1", "node-a"), ("san:1", "node-b")])
def test_a_bound_vm_gets_room_elsewhere_only_if_it_can_leave(disks: str, node: str) -> None:
    big = a_vm("big", 12, on="a", power="stopped", disks=disks)
    big = replace(big, spec=replace(big.spec, power=Power.RUNNING))
    big = replace(big, status=replace(big.status, has_run=True))
    vms = [big, a_vm("large", 8, on="a"), a_vm("small", 5, on="b")]

    assert plan_capacity(situation_for([a_node("a"), a_node("b")], vms)).node == node


@pytest.mark.parametrize(
    "options",
    [
        {"taints": "old:yes:avoid"},
        {"failing": "A", "gib": 7},
        {"cordon": "why"},
        {"state": "silent"},
    ],
)
def test_nodes_that_are_avoided_or_away_get_no_vm(options: dict[str, Any]) -> None:
    nodes = [a_node("a"), a_node("b", **options), a_node("c", gib=8)]
    vms = [a_vm("small", 6, on="a"), a_vm("big", 12)]

    assert moves(plan_capacity(situation_for(nodes, vms))) == {"small": "c"}


@pytest.mark.parametrize(
    ("mover", "other", "where", "expected"),
    [
        ({}, {}, "b", {"small": "b"}),
        ({"apart": "web"}, {"apart": "web"}, "b", {"small": "c"}),
        ({"with": "web"}, {"apart": "web"}, "b", {"small": "c"}),
        ({"with": "db"}, {"with": "db"}, "a", {}),
    ],
)
def test_soft_rules_are_followed_no_less(
    mover: dict[str, Any], other: dict[str, str], where: str, expected: dict[str, str]
) -> None:
    nodes = [a_node("a"), a_node("b", gib=11), a_node("c", gib=7)]
    vms = [a_vm("small", 6, on="a", **mover), pinned("other", 1, where, **other), a_vm("big", 12)]

    assert moves(plan_capacity(situation_for(nodes, vms))) == expected


def test_vms_that_leave_are_packed_where_spreading_them_fails() -> None:
    nodes = [a_node("a"), a_node("b", gib=6), a_node("c", gib=4)]
    vms = [a_vm("four", 4, on="a"), a_vm("x", 3, on="a"), a_vm("y", 3, on="a"), a_vm("big", 16)]

    assert moves(plan_capacity(situation_for(nodes, vms))) == {"four": "c", "x": "b", "y": "b"}


def test_no_room_is_promised_that_the_spare_node_forbids() -> None:
    nodes = [a_node("a"), a_node("b")]
    vms = [a_vm("x", 6, on="a"), a_vm("y", 6, on="b"), a_vm("big", 12, restarts=True)]

    assert plan_capacity(situation_for(nodes, vms)).moves
    assert plan_capacity(situation_for(nodes, vms, SPARING)).why_not.startswith(RULE)


def test_no_room_is_made_at_the_cost_of_a_node_that_could_be_lost() -> None:
    nodes = [a_node("a"), a_node("b", labels="ssd:yes"), a_node("c", 8, labels="ssd:yes")]
    vms = [a_vm("x", 6, on="a"), pinned("y", 6, "b"), a_vm("big", 12)]
    vms.append(a_vm("db", 8, on="c", labels="ssd:yes", restarts=True))
    situation = situation_for(nodes, vms)

    assert "would reduce failover capacity" in plan_capacity(situation).why_not
    allowed = replace(situation.order, use_spare_capacity=True)
    assert plan_capacity(replace(situation, order=allowed)).moves


def test_new_vms_leave_the_spare_room_of_the_vm_that_room_is_held_for() -> None:
    nodes = [a_node("a"), a_node("b")]
    big, other = a_vm("big", 12, restarts=True), a_vm("other", 6)
    planner = Planner(
        build_snapshot(nodes, [], SPARING).with_held(capacity_for(big, None, "node-a"))
    )

    placed = SpareCapacity().place(planner, [other, big], nodes, [], lambda _, request: request)

    assert [each.node for each in placed] == [None, "node-a"]


def test_a_plan_under_way_is_found_again_beside_its_own_held_room() -> None:
    vms = [a_vm("x", 6, on="a"), pinned("y", 6, "b"), a_vm("big", 12)]
    situation = situation_for([a_node("a"), a_node("b")], vms)
    situation.planner.hold(capacity_for(vms[2], None, "node-a"))

    assert moves(plan_capacity(situation)) == {"x": "b"}


def test_moves_fit_with_each_vm_on_both_nodes_and_none_are_cheaper() -> None:
    rng, found = random.Random(34), 0
    for _ in range(40):
        nodes = [a_node("a", 32), *(a_node(f"n{n}", 12) for n in range(8))]
        here = [
            a_vm(f"v{n}", rng.randint(1, 5), on="a", vcpus=str(rng.randint(1, 5))) for n in range(6)
        ]
        big = a_vm("big", rng.randint(16, 30), vcpus="8")
        situation = situation_for(nodes, [*here, big])
        snapshot = situation.planner.snapshot

        plan = plan_capacity(situation)

        prices = []
        for leaving in (c for n in range(7) for c in itertools.combinations(here, n)):
            left = build_snapshot(nodes[:1], [vm for vm in here if vm not in leaving], SETTINGS)
            if not reasons_against(left, request_of(big), "node-a"):
                prices.append(sum(vm.spec.memory_mib / 1024 + MOVE_PRICE_GIB for vm in leaving))
        assert sum(move.copy_gib + MOVE_PRICE_GIB for move in plan.moves) == min(prices)
        for move in plan.moves:
            request = move_request(next(vm for vm in here if vm.id == move.vm), nodes[0])
            assert not reasons_against(snapshot, request, move.destination)
            snapshot = snapshot.with_placement(request, move.destination)
        found += len(plan.moves) > 1
    assert found > 10

"""Tests that moves keep VMs away from the nodes of their standby copies."""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.scheduler.balance.make_capacity import plan_capacity
from controlplane.scheduler.balance.plan import plan_balance
from controlplane.scheduler.balance.plans import StayReason
from controlplane.scheduler.balance.recheck import why_dropped
from shared.journals.rebalancing import RebalanceOrder
from tests.worlds.scheduler.balance import destinations, many, move, node, staying
from tests.worlds.scheduler.balance_cases import situation_of
from tests.worlds.scheduler.make_capacity import a_node, a_vm, moves, pinned, situation_for


def test_rebalancing_moves_no_vm_to_its_copies() -> None:
    vms = many(9, disks="local:1")
    situation = situation_of([node(name) for name in "abc"], vms, RebalanceOrder(copy_disks=True))
    assert set(destinations(plan_balance(situation))) == {"b", "c"}
    assert not why_dropped(situation, move("a0", "a", "b"))

    situation = replace(situation, copies_on={vm.id: ("node-b",) for vm in vms})

    assert set(destinations(plan_balance(situation))) == {"c"}
    assert "standby copies" in why_dropped(situation, move("a0", "a", "b"))


def test_vm_stays_for_lack_of_a_node_if_the_only_other_one_has_its_copies() -> None:
    vms = many(4, disks="local:1")
    situation = situation_of([node("a"), node("b")], vms, RebalanceOrder(copy_disks=True))

    plan = plan_balance(replace(situation, copies_on={vm.id: ("node-b",) for vm in vms}))

    assert staying(plan) == {StayReason.NO_OTHER_NODE: 4}


def test_capacity_is_not_freed_by_moving_a_vm_to_its_copies() -> None:
    vms = [a_vm("db", 6, on="a", disks="default:1"), pinned("stays", 8, "b"), a_vm("big", 12)]
    situation = situation_for([a_node("a"), a_node("b")], vms, copy_disks=True)
    assert moves(plan_capacity(situation)) == {"db": "b"}

    assert not plan_capacity(replace(situation, copies_on={"vm-db": ("node-b",)})).moves

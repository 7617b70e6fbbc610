"""Shares the fixtures of ``tests/unit/core/scheduler/test_balance.py``."""

from __future__ import annotations

from controlplane.scheduler.balance.plans import BalancePlan, StayReason
from shared.journals.rebalancing import MovePurpose, PlannedMove
from shared.model import Node, Vm
from tests.worlds.scheduler.cluster_text import make_node, make_vm

EVEN = MovePurpose.EVEN


def node(name: str, gib: int = 64, **options: str) -> Node:
    pools = "san:9000:9000:shared,local:500:500"
    return make_node(name, memory=str(gib * 1024), pools=pools, **{"cpus": "16", **options})


def vm(name: str, on: str = "a", gib: int = 4, **options: str) -> Vm:
    return make_vm(name, on=on, memory=str(gib * 1024), **{"vcpus": "1", **options})


def many(count: int, on: str = "a", gib: int = 4, **options: str) -> list[Vm]:
    return [vm(f"{on}{number}", on, gib, **options) for number in range(count)]


def move(name: str, source: str, destination: str, purpose: MovePurpose = EVEN) -> PlannedMove:
    source, destination = f"node-{source}", f"node-{destination}"
    return PlannedMove(
        vm=f"vm-{name}", name=name, source=source, destination=destination, purpose=purpose
    )


def staying(plan: BalancePlan) -> dict[StayReason, int]:
    return {each.reason: each.count for each in plan.staying}


def destinations(plan: BalancePlan) -> list[str]:
    return [each.destination.removeprefix("node-") for each in plan.moves]

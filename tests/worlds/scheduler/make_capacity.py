"""Shares the fixtures of ``tests/unit/core/scheduler/balance/test_make_capacity.py``."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from msgspec.structs import replace

from controlplane.scheduler.balance.make_capacity import CapacityPlan
from controlplane.scheduler.balance.plans import Situation
from controlplane.scheduler.planner import Planner
from controlplane.scheduler.request import SchedulerSettings
from controlplane.scheduler.snapshot import build_snapshot
from shared.journals.rebalancing import RebalanceOrder
from shared.model import Node, Vm
from shared.parts.spec_parts import HaSpec
from tests.worlds.scheduler.cluster_text import EPOCH, make_node, make_vm

SETTINGS = SchedulerSettings(memory_reserve_mib=0)


def a_node(name: str, gib: int = 16, **options: str) -> Node:
    """Return a node with one GiB more, for the overhead of its VMs."""
    pools = "default:100:100,san:9000:9000:shared"
    return make_node(
        name, **{"cpus": "8", "memory": str((gib + 1) * 1024), "pools": pools, **options}
    )


def a_vm(name: str, gib: int, *, restarts: bool = False, **options: str) -> Vm:
    vm = make_vm(name, **{"vcpus": "1", "memory": str(gib * 1024), **options})
    return replace(vm, spec=replace(vm.spec, ha=HaSpec(restart=restarts)))


def pinned(name: str, gib: int, on: str, **options: Any) -> Vm:
    vm = a_vm(name, gib, on=on, **options)
    return replace(vm, spec=replace(vm.spec, migration=replace(vm.spec.migration, rebalance=False)))


def situation_for(
    nodes: Sequence[Node],
    vms: Sequence[Vm],
    settings: SchedulerSettings = SETTINGS,
    *,
    copy_disks: bool = False,
) -> Situation:
    return Situation(
        order=RebalanceOrder(for_vm="vm-big", copy_disks=copy_disks),
        planner=Planner(build_snapshot(nodes, vms, settings)),
        nodes={node.id: node for node in nodes},
        vms=vms,
        now=EPOCH,
    )


def moves(plan: CapacityPlan) -> dict[str, str]:
    return {move.name: move.destination.removeprefix("node-") for move in plan.moves}

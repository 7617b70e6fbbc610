"""The gates of capacity: which of 200 nodes a nearly full cluster cannot lose, and what still fits.

Each node is then lost for itself, in the records, and its VMs are placed as the leader does it.
Both must find the same VMs without a place.
"""

from __future__ import annotations

import random
import time
from collections import defaultdict
from collections.abc import Sequence

from msgspec.structs import replace

from controlplane.scheduler.evacuation import (
    is_to_restart,
    plan_restarts,
    restart_order,
    restarting,
)
from controlplane.scheduler.fit import after_worst_loss, how_many
from controlplane.scheduler.headroom import Losses
from controlplane.scheduler.planner import Planner
from controlplane.scheduler.request import SchedulerSettings, memory_needed_mib, request_of
from controlplane.scheduler.snapshot import build_snapshot
from shared.model import Node, Vm
from shared.parts.attachments import Port
from tests.bench.result import BenchResult, at_most, figure, none
from tests.worlds.core.lost_node import ended, gone
from tests.worlds.scheduler.cluster_text import make_node, make_vm

NODES = 200
VMS_EACH = 20
GATE_S = 1.0
PORT = Port(network="lan", mac="52:54:00:00:00:01")
SETTINGS = SchedulerSettings()
# Some four nodes have room for one of the largest VMs, of which each node has four on average.
SCARCE_MIB = 16_900
AMPLE_MIB = 400 * 1024
SIZES = ((1, 1024), (2, 2048), (2, 4096), (4, 8192), (8, 16384))


def run() -> list[BenchResult]:
    return [*_losses(), *_fit()]


def _losses() -> list[BenchResult]:
    nodes, vms = _cell(cpus=64, room_mib=SCARCE_MIB)
    planner = Planner(build_snapshot(nodes, vms, SETTINGS))
    began_s = time.process_time()
    losses = tuple(Losses().of_each(planner, nodes, restarting(vms)))
    took_s = time.process_time() - began_s
    found = {loss.node.id: {each.vm.id for each in loss.stranded} for loss in losses}
    slow = {node.id: _without_place(planner, node, vms) for node in nodes}
    return [
        at_most("capacity.losses", took_s, "s of CPU", GATE_S),
        figure("capacity.cannot_be_lost", len(losses), "nodes"),
        none(
            "capacity.differences",
            sum(found.get(node_id, set()) != left for node_id, left in slow.items()),
            "nodes",
        ),
    ]


def _fit() -> list[BenchResult]:
    """Count small VMs in a cluster with room for 100,000 of them, also with any one node lost."""
    nodes, vms = _cell(cpus=512, room_mib=AMPLE_MIB)
    planner = Planner(build_snapshot(nodes, vms, SETTINGS))
    request = request_of(make_vm("tiny", vcpus="1", memory="256", disks="san:1", networks="lan"))
    here = defaultdict(list)
    for vm in vms:
        here[vm.status.node or ""].append(vm)
    began_s = time.process_time()
    found = how_many(planner, request)
    after_worst_loss(planner, request, [[node] for node in nodes], here)
    took_s = time.process_time() - began_s
    return [
        figure("capacity.fitting", found.count, "VMs"),
        at_most("capacity.fit", took_s, "s of CPU", GATE_S),
    ]


def _cell(*, cpus: int, room_mib: int) -> tuple[list[Node], list[Vm]]:
    """Return nodes with 20 VMs each, and with up to ``room_mib`` for others."""
    chance = random.Random(1)
    nodes, vms = [], []
    for number in range(NODES):
        name, taken_mib = f"n{number:03}", 0
        for place in range(VMS_EACH):
            vcpus, memory_mib = chance.choice(SIZES)
            taken_mib += memory_needed_mib(memory_mib, vcpus)
            vm = make_vm(
                f"v{place:02}{number:03}",
                on=name,
                vcpus=str(vcpus),
                memory=str(memory_mib),
                disks="san:10",
                networks="lan",
            )
            vms.append(replace(vm, ports=(PORT,)))
        memory_mib = SETTINGS.memory_reserve_mib + taken_mib + chance.randrange(room_mib)
        options = {"networks": "lan", "pools": "san:900000:900000:shared"}
        nodes.append(make_node(name, cpus=str(cpus), memory=str(memory_mib), **options))
    return nodes, vms


def _without_place(planner: Planner, node: Node, vms: Sequence[Vm]) -> set[str]:
    """Lose a node in the records, and return its VMs that stay without a place."""
    lost, its_vms = gone(node), [ended(vm) for vm in vms if vm.status.node == node.id]
    after = planner.copy()
    after.put_node(lost, its_vms)
    waiting = [(vm, lost) for vm in sorted(its_vms, key=restart_order) if is_to_restart(vm, lost)]
    restarts = plan_restarts(after, waiting)
    return {each.vm.id for each in restarts if each.placement.node is None}

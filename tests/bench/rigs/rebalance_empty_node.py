"""The gate of rebalancing in nearly full clusters with one empty node, as after maintenance.

All VMs restart elsewhere when their node fails. The baseline is a plain search that shares no code
with the balancer's: it makes the single move that evens memory out most and leaves every node
losable, until there is none. The score is the standard deviation of the nodes' allocated memory.

The balancer leaves out moves that gain less than they cost. So its mean score is compared with a
baseline that makes even the least useful move, and each single score with one that does not.
"""

from __future__ import annotations

import random
import statistics
from collections.abc import Iterator, Mapping

from controlplane.scheduler.balance.draft import Draft, moved_to
from controlplane.scheduler.balance.plan import plan_balance
from controlplane.scheduler.balance.plans import Situation
from controlplane.scheduler.balance.search import prices
from controlplane.scheduler.request import request_of
from shared.model import Vm
from tests.bench.result import BenchResult, at_most, figure, none
from tests.worlds.scheduler.balance_cases import (
    cannot_lose,
    carried_out,
    situation_of,
    with_records,
)
from tests.worlds.scheduler.cluster_text import make_node, make_vm

CLUSTERS = 48
# Less is an error of rounding.
_TINY = 1e-9


def run() -> list[BenchResult]:
    # Of 3 to 6 nodes, which have 64 GiB in a quarter of the clusters.
    clusters = [nearly_full(3 + n % 4, n, 64 if n // 4 % 4 == 3 else 16) for n in range(CLUSTERS)]
    balanced = [carried_out(cluster, plan_balance(cluster).moves) for cluster in clusters]
    before, ours = list(map(score, clusters)), list(map(score, balanced))
    plain = [score(plain_search(cluster)) for cluster in clusters]
    priced = [score(plain_search(cluster, prices_of(cluster))) for cluster in clusters]
    worse = sum(own > other + _TINY for own, other in zip(ours, priced, strict=True))
    mean, name = statistics.mean, "rebalance.empty_node"
    return [
        figure(f"{name}.score_before", mean(before), "score"),
        at_most(f"{name}.score", mean(ours), "score", mean(plain)),
        none(f"{name}.worse_than_plain", worse, "clusters"),
        none(f"{name}.cannot_be_lost", sum(map(cannot_lose, balanced)), "nodes"),
    ]


def nearly_full(count: int, seed: int, node_gib: int = 16) -> Situation:
    """Return nodes that are 85 to 95 % full, but for the last one, which is empty."""
    chance = random.Random(seed)
    options = {"cpus": str(node_gib), "pools": "san:100000:100000:shared"}
    nodes = [make_node(f"n{n:04}", memory=str(node_gib * 1024), **options) for n in range(count)]
    sizes_gib = [gib for gib in (1, 1, 2, 2, 4, 8, 16, 32) if gib <= node_gib // 2]
    limit_mib = situation_of(nodes[:1], []).planner.views[0].memory_limit_mib
    vms: list[Vm] = []
    for node in nodes[:-1]:
        allocated_mib = 0
        while allocated_mib < 0.85 * limit_mib:
            memory = str(chance.choice(sizes_gib) * 1024)
            vm = make_vm(f"v{len(vms):05}", on=node.name, vcpus="1", memory=memory, disks="san:1")
            if allocated_mib + _needed_mib(vm) <= 0.95 * limit_mib:
                allocated_mib += _needed_mib(vm)
                vms.append(vm)
    return situation_of(nodes, vms)


def score(situation: Situation) -> float:
    views = situation.planner.views
    return statistics.pstdev(view.allocated_memory_mib / view.memory_limit_mib for view in views)


def plain_search(situation: Situation, least_gains: Mapping[str, float] | None = None) -> Situation:
    """Return the cluster after the baseline's moves; each gains at least what its VM has to."""
    while True:
        candidates = _after_each_move(situation, least_gains or {})
        after = next((moved for moved in candidates if not cannot_lose(moved)), None)
        if after is None:
            return situation
        situation = after


def prices_of(situation: Situation) -> dict[str, float]:
    """Return by VM the gain below which the balancer thinks a migration not worth its cost."""
    draft = Draft(situation)
    return dict(zip((vm.id for vm in draft.vms), prices(draft).tolist(), strict=True))


def _after_each_move(situation: Situation, least_gains: Mapping[str, float]) -> Iterator[Situation]:
    """Yield the cluster after each move that fits and evens it out, the best one first."""
    views, moves = situation.planner.snapshot.nodes, []
    for vm in situation.vms:
        size_mib, source = _needed_mib(vm), views[vm.status.node or ""]
        for view in views.values():
            apart_mib = source.allocated_memory_mib - view.allocated_memory_mib
            # By how much the sum of the squares of the nodes' levels falls.
            gain = 2 * size_mib * (apart_mib - size_mib) / view.memory_limit_mib**2
            if gain > least_gains.get(vm.id, 0.0) and size_mib <= view.free_memory_mib:
                moves.append((gain, vm, view.id))
    for _, vm, node_id in sorted(moves, key=lambda move: -move[0]):
        yield with_records(situation, moved_to(vm, node_id))


def _needed_mib(vm: Vm) -> int:
    return request_of(vm).memory_needed_mib

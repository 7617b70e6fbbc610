"""Holds the balancer's promises on random clusters with rules, limits and unlike nodes."""

from __future__ import annotations

import functools
import random
from collections import Counter
from collections.abc import Iterator

import pytest

from controlplane.scheduler.balance.exclusions import takes_part, why_excluded
from controlplane.scheduler.balance.plan import plan_balance
from controlplane.scheduler.balance.plans import BalancePlan, Situation
from controlplane.scheduler.balance.recheck import why_dropped
from controlplane.scheduler.moves import move_request
from controlplane.scheduler.place import reasons_against
from controlplane.scheduler.reasons import ReasonCode
from controlplane.scheduler.request import memberships_of
from shared.derived.busy_moments import MOMENTS
from shared.journals.rebalancing import MovePurpose, PlannedMove, RebalanceOrder
from shared.model import Node, Vm
from tests.worlds.scheduler.balance_cases import (
    cannot_lose,
    carried_out,
    migrating,
    situation_of,
)
from tests.worlds.scheduler.cluster_text import make_node, make_vm

RULES = (
    {"labels": "rack:a"},
    {"apart": "web!"},
    {"apart": "cache"},
    {"apart": "edge@rack"},
    {"apart": "shard!@rack~1"},
    {"with": "db!"},
    {"with": "app"},
    {"with": "near!@rack"},
    {"policy": "pack"},
    {"disks": "local:30"},
    {"power": "stopped"},
    {"tolerate": "old"},
)
HARD = {ReasonCode.NODE_LABELS, ReasonCode.AFFINITY, ReasonCode.ANTI_AFFINITY}


@pytest.fixture(params=[range(30), pytest.param(range(30, 400), marks=pytest.mark.long)])
def cases(request: pytest.FixtureRequest) -> Iterator[tuple[int, Situation, BalancePlan]]:
    return ((seed, *planned(seed)) for seed in request.param)


@functools.cache
def planned(seed: int) -> tuple[Situation, BalancePlan]:
    situation = random_cluster(seed)
    return situation, plan_balance(situation)


def random_cluster(seed: int) -> Situation:
    chance = random.Random(seed)
    nodes = [random_node(chance, f"n{number}") for number in range(chance.randint(2, 7))]
    bias = [chance.random() ** 2 for _ in nodes]
    memory, vcpus, vms = Counter[str](), Counter[str](), list[Vm]()
    for number in range(chance.randint(3, 7) * len(nodes)):
        (node,) = chance.choices(nodes, bias)
        cpus, mib = chance.choice((1, 2, 4, 8)), chance.choice((512, 1024, 2048, 4096, 8192))
        assert node.inventory is not None
        if memory[node.id] + mib > 0.9 * node.inventory.memory_mib:
            continue
        if vcpus[node.id] + cpus > 4 * node.inventory.cpus:
            continue
        memory[node.id] += mib
        vcpus[node.id] += cpus
        options = {"disks": "san:5", **(chance.choice(RULES) if chance.random() < 0.4 else {})}
        vms.append(make_vm(f"v{number}", on=node.name, vcpus=str(cpus), memory=str(mib), **options))
    used = {
        vm.id: [vm.spec.vcpus * chance.random() ** 2 for _ in range(MOMENTS)]
        for vm in vms
        if seed % 4 and chance.random() < 0.95
    }
    return situation_of(nodes, vms, RebalanceOrder(copy_disks=seed % 3 == 0), used)


def random_node(chance: random.Random, name: str) -> Node:
    odd = ({"state": "silent"}, {"cordon": "work"}, {"taints": "old:yes:avoid"}, {"qemu": "8.0.0"})
    return make_node(
        name,
        cpus=str(chance.choice((4, 8, 16))),
        memory=str(chance.choice((16, 32, 64)) * 1024),
        labels=f"rack:{chance.choice('ab')}",
        pools="san:5000:5000:shared,local:100:100",
        **(chance.choice(odd) if chance.random() < 0.25 else {}),
    )


def unevenness(situation: Situation) -> float:
    """Return a number that rises with the unevenness, worked out from the records alone."""
    nodes = [
        situation.planner.snapshot.nodes[n.id] for n in situation.nodes.values() if takes_part(n)
    ]
    figures = situation.moments.cpus
    vcpus = sum(vm.spec.vcpus for vm in situation.vms if vm.id in figures)

    def spread(loads: list[float], sizes: list[int]) -> float:
        mean = sum(loads) / sum(sizes)
        pairs = zip(loads, sizes, strict=True)
        return sum(size * (load / size - mean) ** 2 for load, size in pairs) / sum(sizes)

    found = spread([n.allocated_memory_mib for n in nodes], [n.memory_limit_mib for n in nodes])
    for moment in range(MOMENTS if figures else 0):
        usual = sum(each[moment] for each in figures.values()) / vcpus
        loads = dict.fromkeys(situation.nodes, 0.0)
        for vm in situation.vms:
            if vm.spec.power != "stopped":
                own = figures[vm.id][moment] if vm.id in figures else usual * vm.spec.vcpus
                loads[vm.status.node or ""] += own
        found += spread([loads[n.id] for n in nodes], [n.cpus for n in nodes]) / MOMENTS
    return found


def breaking(situation: Situation) -> set[str]:
    found = set()
    for vm in situation.vms:
        node = situation.nodes[vm.status.node or ""]
        without = situation.planner.snapshot.without(vm)
        reasons = reasons_against(without, move_request(vm, node), node.id)
        if vm.spec.power != "stopped" and any(each.code in HARD for each in reasons):
            found.add(vm.id)
    return found


def soft_faults(situation: Situation) -> tuple[int, int]:
    """Return the pairs of VMs that should be apart and are not, and the VMs without company."""

    def mates(vm: Vm, group: str, label: str | None) -> int:
        def place(each: Vm) -> str:
            node = situation.nodes[each.status.node or ""]
            return node.id if label is None else node.labels[label]

        members = (x for x in situation.vms if (x.tenant, group) in memberships_of(x))
        return sum(each is not vm and place(each) == place(vm) for each in members)

    together = alone = 0
    for vm in situation.vms:
        rules = vm.spec.placement
        together += sum(mates(vm, r.group, r.label) for r in rules.anti_affinity if not r.hard)
        alone += sum(not mates(vm, r.group, r.label) for r in rules.affinity if not r.hard)
    return together, alone


def after_repairs(situation: Situation, plan: BalancePlan) -> tuple[Situation, list[PlannedMove]]:
    repairs = [move for move in plan.moves if move.purpose is MovePurpose.REPAIR]
    assert list(plan.moves[: len(repairs)]) == repairs
    return carried_out(situation, repairs), list(plan.moves[len(repairs) :])


Cases = Iterator[tuple[int, Situation, BalancePlan]]


def test_each_move_fits_in_its_turn_helps_and_breaks_no_rule(cases: Cases) -> None:
    purposes = Counter[MovePurpose]()
    for seed, now, plan in cases:
        for move in plan.moves:
            (vm,) = (each for each in now.vms if each.id == move.vm)
            source, destination = now.nodes[move.source], now.nodes[move.destination]
            without = now.planner.snapshot.without(vm)
            assert not reasons_against(without, move_request(vm, source), destination.id), seed
            assert why_excluded(now, vm, move.purpose) is None, seed
            assert not destination.taints or vm.spec.placement.tolerations, seed
            assert why_dropped(now, move) == "", seed
            before, now = now, carried_out(now, [move])
            assert breaking(now) <= breaking(before) - {vm.id}, seed
            if move.purpose is MovePurpose.EVEN:
                assert unevenness(now) < unevenness(before), seed
                assert move.gain == pytest.approx(
                    unevenness(before) ** 0.5 - unevenness(now) ** 0.5
                )
            purposes[move.purpose] += 1
    assert purposes[MovePurpose.EVEN] > 50
    assert purposes[MovePurpose.REPAIR] > 10


def test_evening_out_keeps_soft_rules_and_the_nodes_that_can_be_lost(cases: Cases) -> None:
    for seed, situation, plan in cases:
        before, moves = after_repairs(situation, plan)
        after = carried_out(before, moves)
        assert cannot_lose(after) <= cannot_lose(before), seed
        pairs = zip(soft_faults(after), soft_faults(before), strict=True)
        assert all(now <= then for now, then in pairs), seed


def test_a_plan_accounts_for_each_vm_once(cases: Cases) -> None:
    for seed, situation, plan in cases:
        moved = {move.vm for move in plan.moves}
        assert len(moved) == len(plan.moves), seed
        assert len(moved) + sum(each.count for each in plan.staying) == len(situation.vms), seed
        assert breaking(situation) <= {each.vm for each in plan.broken}, seed
        kept = {each.vm for each in plan.broken if each.kept_by}
        assert breaking(carried_out(situation, plan.moves)) <= kept, seed


def test_the_next_plan_is_empty_unless_something_was_left_out(cases: Cases) -> None:
    left_out = []
    for seed, situation, plan in cases:
        assert bool(plan_balance(carried_out(situation, plan.moves)).moves) == plan.left_out, seed
        left_out.append(plan.left_out)
    assert sum(left_out) < len(left_out) / 5


def test_the_same_cluster_gets_the_same_plan(cases: Cases) -> None:
    for seed, situation, plan in cases:
        assert plan_balance(situation) == plan, seed


def test_a_run_with_moves_at_once_and_failures_never_is_less_even(cases: Cases) -> None:
    """It begins whatever ``why_dropped`` allows, in any order and without waiting for anything."""
    dropped = 0
    for seed, situation, plan in cases:
        chance = random.Random(seed)
        settled, waiting = after_repairs(situation, plan)
        chance.shuffle(waiting)
        start, under_way = unevenness(settled) if waiting else 0.0, list[PlannedMove]()
        while waiting or under_way:
            if under_way and (not waiting or chance.random() < 0.25):
                move = under_way.pop(chance.randrange(len(under_way)))
                if chance.random() < 0.6:
                    settled = carried_out(settled, [move])
                    assert unevenness(settled) < start, seed
                continue
            move = waiting.pop()
            if why_dropped(migrating(settled, under_way), move):
                dropped += 1
                continue
            under_way.append(move)
            view = migrating(settled, under_way).planner.snapshot.nodes[move.destination]
            assert min(view.free_memory_mib, view.free_vcpus) >= 0, seed
    assert dropped

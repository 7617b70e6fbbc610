"""Counts of VMs that fit: made at once, and equal to what the scheduler places one by one."""

from __future__ import annotations

import time

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from controlplane.scheduler import fit
from controlplane.scheduler.evacuation import plan_restarts, restart_order
from controlplane.scheduler.fit import Fit, after_worst_loss, how_many
from controlplane.scheduler.planner import Planner
from controlplane.scheduler.request import PlacementRequest, SchedulerSettings, request_of
from controlplane.scheduler.snapshot import build_snapshot
from shared.model import Node, Vm
from tests.worlds.scheduler.cluster_text import make_node, make_vm
from tests.worlds.scheduler.headroom import cells
from tests.worlds.scheduler.properties import SETTINGS, many_nodes, many_vms


def placed_one_by_one(planner: Planner, request: PlacementRequest) -> int:
    planner = planner.copy()
    count = 0
    while (node := planner.place(request).node) is not None:
        planner.add(request, node)
        count += 1
    return count


def here(vms: list[Vm]) -> dict[str, list[Vm]]:
    found: dict[str, list[Vm]] = {}
    for vm in vms:
        assert vm.status.node is not None
        found.setdefault(vm.status.node, []).append(vm)
    return found


@given(many_nodes(), many_vms())
@settings(deadline=None, max_examples=150)
def test_as_many_fit_as_can_be_placed(cluster: list[Node], vms: list[Vm]) -> None:
    planner = Planner(build_snapshot(cluster, [], SETTINGS))
    for vm in vms:
        request = request_of(vm)
        assert how_many(planner, request) == Fit(placed_one_by_one(planner, request))
        node = planner.place(request).node
        if node is not None:
            planner.add(request, node)


@given(cells(), st.sampled_from((("1", "64"), ("1", "1000"), ("2", "512"))), st.booleans())
@settings(deadline=None, max_examples=100)
def test_the_worst_loss_is_found(
    cell: tuple[list[Node], list[Vm]], size: tuple[str, str], in_pairs: bool
) -> None:
    nodes, vms = cell
    before = build_snapshot(nodes, vms, SETTINGS)
    planner, vms_of = Planner(before), here(vms)
    request = request_of(make_vm("new", vcpus=size[0], memory=size[1], disks="san:1"))
    step = 2 if in_pairs else 1
    losses = [nodes[start : start + step] for start in range(0, len(nodes), step)]
    counts = []
    for lost in losses:
        after = planner.copy()
        after.lose(node.id for node in lost)
        waiting = [(vm, node) for node in lost for vm in vms_of.get(node.id, ())]
        for _ in plan_restarts(after, sorted(waiting, key=lambda each: restart_order(each[0]))):
            pass
        counts.append(placed_one_by_one(after, request))

    worst = after_worst_loss(planner, request, losses, vms_of)

    assert worst is not None
    assert worst.fit == Fit(min(counts))
    assert counts[losses.index(list(worst.lost))] == min(counts)
    assert planner.snapshot == before


def test_a_hundred_thousand_small_vms_are_counted_at_once() -> None:
    nodes = [
        make_node(f"n{number:03}", cpus="512", memory=str(2**20), pools="san:9e9:9e9:shared")
        for number in range(200)
    ]
    planner = Planner(build_snapshot(nodes, [], SchedulerSettings(cpu_overcommit=4.0)))
    request = request_of(make_vm("tiny", vcpus="1", memory="256", disks="san:1"))
    began_s = time.process_time()
    found = how_many(planner, request)
    worst = after_worst_loss(planner, request, [[node] for node in nodes], {})
    assert time.process_time() - began_s < 1
    assert found == Fit(200 * 2048)
    assert worst is not None
    assert worst.fit == Fit(199 * 2048)


def test_groups_are_counted_up_to_a_bound(monkeypatch: pytest.MonkeyPatch) -> None:
    nodes = [make_node(f"n{number}", cpus="4", memory="4096") for number in range(5)]
    planner = Planner(build_snapshot(nodes, [], SETTINGS))
    request = request_of(make_vm("web", vcpus="1", memory="64", apart="web!"))
    assert how_many(planner, request) == Fit(5)
    assert how_many(planner, request, most=3) == Fit(3, at_least=True)
    monkeypatch.setattr(fit, "PLACED_MAX", 2)
    worst = after_worst_loss(planner, request, [[node] for node in nodes], {})
    assert worst is not None
    assert worst.fit == Fit(2, at_least=True)


def test_losses_that_are_not_counted_give_a_lower_bound(monkeypatch: pytest.MonkeyPatch) -> None:
    """A bound from below stands for the losses that would take too long."""
    nodes = [make_node(f"n{number}", cpus="8", memory="8192") for number in range(4)]
    vms = [make_vm(f"v{number}", on="n1", vcpus="2", memory="700") for number in range(3)]
    vms = [replace(vm, spec=replace(vm.spec, disks=())) for vm in vms]
    planner = Planner(build_snapshot(nodes, vms, SETTINGS))
    request = request_of(make_vm("new", vcpus="1", memory="512"))
    losses = [[node] for node in nodes]
    exact = after_worst_loss(planner, request, losses, here(vms))
    monkeypatch.setattr(fit, "RESTARTS_MAX", 0)
    bounded = after_worst_loss(planner, request, losses, here(vms))
    assert exact is not None
    assert bounded is not None
    assert bounded.fit.at_least
    assert 0 < bounded.fit.count <= exact.fit.count

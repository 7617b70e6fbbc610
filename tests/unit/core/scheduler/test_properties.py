"""Tests properties that hold for every placement, with random clusters and requests."""

from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st

from controlplane.scheduler.place import plan
from controlplane.scheduler.planner import place
from controlplane.scheduler.request import request_of
from controlplane.scheduler.snapshot import build_snapshot
from shared.model import Node, Vm
from tests.worlds.scheduler.cluster_text import make_vm
from tests.worlds.scheduler.properties import (
    SAN_GIB,
    SETTINGS,
    bound,
    many_nodes,
    many_vms,
    nodes,
)


@given(many_nodes(), many_vms())
@settings(deadline=None, max_examples=150)
def test_no_node_is_ever_filled_past_its_capacity(cluster: list[Node], wanted: list[Vm]) -> None:
    snapshot = build_snapshot(cluster, [], SETTINGS)
    for vm in wanted:
        request = request_of(vm)
        node_id = place(snapshot, request).node
        if node_id is not None:
            snapshot = snapshot.with_placement(request, node_id)
    assert snapshot.shared_gib.get("san", 0) <= SAN_GIB
    for node in snapshot.nodes.values():
        assert 0 <= node.allocated_memory_mib <= node.memory_limit_mib
        assert 0 <= node.allocated_vcpus <= node.vcpus_limit
        for pool in node.pools.values():
            assert pool.promised_gib <= pool.capacity_gib
        for device in node.devices.values():
            assert 0 <= device.allocated <= device.capacity
        for pages in node.hugepages.values():
            assert 0 <= pages.allocated <= pages.capacity
        for count in node.groups.values():
            assert count.repelling == 0 or count.members == 1, "a hard rule is broken"
    for tenant, group, *label in snapshot.group_members:
        for value in {
            n.labels[key] for n in snapshot.nodes.values() for key in label if key in n.labels
        }:
            rack = [n for n in snapshot.nodes.values() if n.labels.get(label[0]) == value]
            guards = sum(node.members((tenant, group, *label)) for node in rack)
            members = sum(node.members((tenant, group)) for node in rack)
            assert guards == 0 or members == 1, "a hard rule on a whole domain is broken"


@given(many_nodes(), many_vms())
@settings(deadline=None, max_examples=150)
def test_the_answer_is_the_same_twice_and_on_both_paths(
    cluster: list[Node], wanted: list[Vm]
) -> None:
    one = build_snapshot(cluster, [], SETTINGS)
    other = build_snapshot(reversed(cluster), [], SETTINGS)
    for vm in wanted:
        request = request_of(vm)
        full = plan(one, request)
        assert full == plan(other, request), "the order of the nodes must not matter"
        fast = place(one, request)
        assert fast.node == full.node
        assert (fast.node is None) == all(not c.fits for c in full.candidates)
        assert sum(fast.refusals.values()) == sum(not c.fits for c in full.candidates)
        if full.node is not None:
            one = one.with_placement(request, full.node)
            other = other.with_placement(request, full.node)


@given(many_nodes(), many_vms(), nodes(name="one-more"))
@settings(deadline=None, max_examples=150)
def test_one_more_node_never_makes_a_vm_unplaceable(
    cluster: list[Node], wanted: list[Vm], extra: Node
) -> None:
    snapshot = build_snapshot(cluster, [], SETTINGS)
    for vm in wanted:
        request = request_of(vm)
        node_id = place(snapshot, request).node
        if node_id is None:
            continue
        assert place(snapshot.with_node(extra, ()), request).node is not None
        snapshot = snapshot.with_placement(request, node_id)


@given(st.integers(1, 6).flatmap(lambda n: st.tuples(*(nodes(name=f"n{i}") for i in range(n)))))
@settings(deadline=None, max_examples=100)
def test_a_vm_larger_than_any_node_is_refused_with_each_nodes_reason(
    cluster: tuple[Node, ...],
) -> None:
    request = request_of(make_vm("huge", vcpus="256", memory="65536"))
    result = plan(build_snapshot(cluster, [], SETTINGS), request)
    assert result.node is None
    assert len(result.candidates) == len(cluster)
    assert all(candidate.reasons for candidate in result.candidates)
    assert all(reason.message for c in result.candidates for reason in c.reasons)


@given(many_nodes(), many_vms())
@settings(deadline=None, max_examples=100)
def test_incremental_views_equal_a_rebuilt_one(cluster: list[Node], wanted: list[Vm]) -> None:
    placed: list[Vm] = []
    snapshot = build_snapshot(cluster, [], SETTINGS)
    for i, vm in enumerate(wanted):
        if not cluster:
            return
        node = cluster[i % len(cluster)]
        snapshot = snapshot.with_placement(request_of(vm), node.id)
        placed.append(bound(vm, node))
    rebuilt = build_snapshot(cluster, placed, SETTINGS)
    assert snapshot == rebuilt
    for node in cluster:
        assert rebuilt.with_node(node, placed) == rebuilt
    for vm in placed:
        snapshot = snapshot.without(vm)
    empty = build_snapshot(cluster, [], SETTINGS)
    assert snapshot.nodes == empty.nodes
    assert snapshot.shared_gib == {}
    assert not any(snapshot.group_members.values())

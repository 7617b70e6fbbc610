"""Tests that a planner answers as a look at each single node does, whatever has happened before."""

from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from controlplane.scheduler.moves import restart_request
from controlplane.scheduler.planner import Planner
from controlplane.scheduler.request import RuleMask, request_of
from controlplane.scheduler.snapshot import build_snapshot
from shared.derived.vm_sizes import SizeCounts
from shared.model import Node, Vm
from shared.parts.cpu_models import CpuSettings
from shared.records.identity import Share
from tests.worlds.core import slow_placement
from tests.worlds.scheduler.cluster_text import make_node, make_vm
from tests.worlds.scheduler.properties import SETTINGS, bound, many_nodes, many_vms, nodes

MASKS = (None, RuleMask(1, {"node-n0": "no"}), RuleMask(2, {"node-n1": "no", "node-n2": "no"}))

LOADS = st.dictionaries(
    st.sampled_from(("node-n0", "node-n1", "node-n9")), st.sampled_from((0.0, 0.5, 0.9))
)


@given(many_nodes(), many_vms(), st.data())
@settings(deadline=None, max_examples=300)
def test_planner_answers_like_a_check_of_each_node(
    cluster: list[Node], wanted: list[Vm], data: st.DataObject
) -> None:
    planner = Planner(build_snapshot(cluster, [], SETTINGS))
    sizes = SizeCounts()
    placed: list[Vm] = []
    by_id = {node.id: node for node in cluster}
    left = planner.copy()
    for vm in (*wanted, *wanted):
        change = data.draw(st.sampled_from(("none", "none", "leave", "node", "gone", "copy")))
        if change == "leave" and placed:
            loads = planner.remove(placed[0])
            if data.draw(st.booleans()):
                planner.put_back(loads)
            else:
                del placed[0]
        elif change == "copy":
            left, planner = planner, planner.copy()
        elif change == "node":
            node = data.draw(nodes(name=data.draw(st.sampled_from(("n0", "n1", "new")))))
            by_id[node.id] = node
            planner.put_node(node, [each for each in placed if each.status.node == node.id])
            # Another node's share of a pool has changed with it.
            for other in by_id.values():
                planner.put_node(other, [vm for vm in placed if vm.status.node == other.id])
        elif change == "gone" and by_id:
            node_id = min(by_id)
            planner.remove_node(node_id)
            del by_id[node_id]
        sizes.note(None, vm.spec)
        if data.draw(st.booleans()):
            planner.put_sizes(sizes.common())
            planner.put_loads(data.draw(LOADS))
        request = replace(request_of(vm), rules=data.draw(st.sampled_from(MASKS)))
        answer = planner.place(request)
        assert answer == slow_placement.place(planner.snapshot, request)
        if answer.node is not None:
            planner.add(request, answer.node)
            placed.append(bound(vm, by_id[answer.node]))
    now = replace(planner.snapshot, mix=None, busy=None)
    assert now == build_snapshot(by_id.values(), placed, SETTINGS)
    for vm in wanted:
        request = request_of(vm)
        assert left.place(request) == slow_placement.place(left.snapshot, request), "copies differ"


def test_vms_of_a_lost_node_go_elsewhere() -> None:
    cluster = [make_node(f"n{number}", cpus="4", memory="4096") for number in range(3)]
    vms = [make_vm(f"v{number}", on="n0", vcpus="2", memory="1024") for number in range(2)]
    planner = Planner(build_snapshot(cluster, vms, SETTINGS))
    for vm in vms:
        planner.remove(vm)
        request = replace(restart_request(vm, cluster[0]), left_behind=("node-n2",))
        answer = planner.place(request)
        assert answer == slow_placement.place(planner.snapshot, request)
        assert answer.node == "node-n1"
        planner.add(request, answer.node)


def test_rules_for_all_nodes_apply_at_once() -> None:
    node = make_node("n1", cpus="4", memory="4096")
    planner = Planner(build_snapshot([node], [], SETTINGS))
    request = request_of(make_vm("a", vcpus="1", memory="512"))
    assert planner.place(request).node == node.id
    shares = {node.id: Share(id=node.id, tenants=("other",))}
    assert planner.put_rules(CpuSettings(), shares)
    assert planner.place(request).reason() == "no node is available to the VM's tenant"
    assert planner.put_rules(CpuSettings(), {})
    assert not planner.put_rules(CpuSettings(), {})
    assert planner.place(request).node == node.id
    planner.put_rules(CpuSettings(model="Penguin-v1"), {})
    assert planner.place(request) == slow_placement.place(planner.snapshot, request)

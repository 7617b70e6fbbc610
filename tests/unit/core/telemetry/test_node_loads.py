"""Tests how busy nodes are counted, and that VMs under the policy load avoid busy nodes."""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.scheduler.place import plan
from controlplane.scheduler.planner import Planner
from controlplane.scheduler.policies import with_loads
from controlplane.scheduler.request import SchedulerSettings, request_of
from controlplane.scheduler.snapshot import build_snapshot
from controlplane.telemetry.node_loads import PASSES_RETAINED, NodeLoads
from controlplane.telemetry.windows import Windows
from shared.messages.samples import Sample
from shared.parts.placement_policies import PlacementPolicy
from tests.worlds.scheduler.cluster_text import make_node, make_vm


async def test_the_largest_of_cpu_and_pressure_counts() -> None:
    windows = Windows()
    loads = NodeLoads(windows, lambda: {"busy": 4, "waits": 4, "new": 4})
    for at in (0.0, 5.0):
        windows.add(Sample(object="busy", at=at, cpu_s_total=2 * at, io_pressure_percent=10.0))
        windows.add(Sample(object="waits", at=at, cpu_s_total=at, memory_pressure_percent=80.0))
    windows.add(Sample(object="new", at=5.0))
    await loads.reconcile()
    assert loads.mine == loads.all == {"busy": 0.5, "waits": 0.8}


async def test_old_figures_are_left_out() -> None:
    windows = Windows()
    loads = NodeLoads(windows, lambda: {"n1": 1})
    for at in (0.0, 5.0):
        windows.add(Sample(object="n1", at=at, cpu_s_total=at))
    await loads.reconcile()
    loads.take({"elsewhere": 0.25})
    for _ in range(PASSES_RETAINED - 1):
        await loads.reconcile()
        assert loads.mine == {}, "there is nothing new to tell"
        assert loads.all == {"n1": 1.0, "elsewhere": 0.25}
    await loads.reconcile()
    assert loads.all == {}


def test_a_vm_goes_to_the_least_busy_node_and_others_count_as_the_mean() -> None:
    nodes = [make_node(name, cpus="16", memory="32768") for name in ("a", "b", "c")]
    settings = SchedulerSettings(policy=PlacementPolicy.LOAD)
    snapshot = build_snapshot(nodes, [], settings)
    request = request_of(make_vm("v", vcpus="1", memory="1024"))
    assert plan(snapshot, request).node_name == "a", "without figures the freest one"
    found = plan(with_loads(snapshot, {"node-a": 0.9, "node-b": 0.1}), request)
    scores = {each.node_name: each.scores[0] for each in found.candidates}
    assert found.node_name == "b"
    assert {name: (term.name, round(term.value, 3)) for name, term in scores.items()} == {
        "a": ("idle", 0.1),
        "b": ("idle", 0.9),
        "c": ("idle", 0.5),
    }


def test_many_vms_do_not_all_go_to_the_least_busy_node() -> None:
    """The figures of a node do not have the VMs that were placed since."""
    nodes = [make_node(name, cpus="8", memory="32768") for name in ("a", "b")]
    settings = SchedulerSettings(policy=PlacementPolicy.LOAD, cpu_overcommit=1.0)
    planner = Planner(build_snapshot(nodes, [], settings))
    assert planner.put_loads({"node-a": 0.2, "node-b": 0.1})
    assert not planner.put_loads({"node-a": 0.2, "node-b": 0.1})
    request, chosen = request_of(make_vm("v", vcpus="1", memory="1024")), []
    for number in range(8):
        node_id = planner.place(replace(request, vm_id=f"vm-{number}")).node
        assert node_id is not None
        planner.add(request, node_id)
        chosen.append(node_id)
    assert chosen[0] == "node-b"
    assert 3 <= chosen.count("node-b") <= 6

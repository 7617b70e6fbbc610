"""Tests which policy counts for a VM: its own, its tenant's or the cluster's, for every plan."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.scheduler.moves import move_request, restart_request
from controlplane.scheduler.place import plan
from controlplane.scheduler.planner import Planner
from controlplane.scheduler.policies import policy_of, with_sizes
from controlplane.scheduler.request import PlacementRequest, SchedulerSettings, request_of
from controlplane.scheduler.snapshot import Snapshot, build_snapshot
from shared.derived.vm_sizes import SizeCounts, VmSize
from shared.model import Vm
from shared.parts.placement_policies import PlacementPolicy
from tests.worlds.api.world import World, new_vm
from tests.worlds.scheduler.cluster_text import make_node, make_vm

NODES = [make_node(name, cpus="16", memory="32768") for name in ("n1", "n2", "n3")]
BUSY = make_vm("busy", on="n2", vcpus="8", memory="16384")
VM = replace(make_vm("web", vcpus="1", memory="1024"), tenant="tenant-1")
POLICIES = "/api/v1/cluster/settings", "/api/v1/tenants/default"


def snapshot(cluster: PlacementPolicy, **tenants: PlacementPolicy) -> Snapshot:
    settings = SchedulerSettings(policy=cluster)
    by_id = {name.replace("_", "-"): policy for name, policy in tenants.items()}
    return build_snapshot(NODES, [BUSY], settings).with_policies(by_id)


def of_its_own(vm: Vm, policy: PlacementPolicy) -> Vm:
    placement = replace(vm.spec.placement, policy=policy)
    return replace(vm, spec=replace(vm.spec, placement=placement))


def test_the_nearest_policy_counts() -> None:
    pack, spread = PlacementPolicy.PACK, PlacementPolicy.SPREAD
    request = request_of(VM)
    assert policy_of(snapshot(pack), request) is pack
    assert policy_of(snapshot(pack, tenant_2=spread), request) is pack
    assert policy_of(snapshot(pack, tenant_1=spread), request) is spread
    own = request_of(of_its_own(VM, pack))
    assert policy_of(snapshot(spread, tenant_1=spread), own) is pack
    newer = request_of(of_its_own(VM, PlacementPolicy.UNKNOWN))
    assert policy_of(snapshot(spread, tenant_1=pack), newer) is pack


@pytest.mark.parametrize("kind", ["new", "move", "restart"])
def test_tenant_policy_applies_to_new_moved_and_restarted_vms(kind: str) -> None:
    here = replace(make_vm("web", on="n1", vcpus="1", memory="1024"), tenant="tenant-1")
    requests: dict[str, PlacementRequest] = {
        "new": request_of(VM),
        "move": move_request(here, NODES[0]),
        "restart": restart_request(here, NODES[0]),
    }
    for policy, node in ((PlacementPolicy.PACK, "node-n2"), (PlacementPolicy.SPREAD, "node-n3")):
        cluster = snapshot(PlacementPolicy.KEEP_EMPTY, tenant_1=policy)
        if kind == "new":
            # Else the first of two empty nodes.
            cluster = cluster.without_node("node-n1")
        found = plan(cluster, requests[kind])
        assert (found.node, found.policy) == (node, policy)
        assert Planner(cluster).place(requests[kind]).node == node


def test_a_planner_takes_over_a_tenants_new_policy() -> None:
    planner = Planner(snapshot(PlacementPolicy.SPREAD))
    request, rules = request_of(VM), (planner.snapshot.cpu, planner.snapshot.shares)
    assert planner.place(request).node == "node-n1"
    assert planner.put_rules(*rules, {"tenant-1": PlacementPolicy.PACK})
    assert planner.place(request).node == "node-n2"
    assert not planner.put_rules(*rules, {"tenant-1": PlacementPolicy.PACK})


def test_fit_keeps_gpus_for_vms_that_need_them() -> None:
    nodes = [make_node("gpus", cpus="16", memory="32768", devices="gpu:4"), NODES[0]]
    there = make_vm("there", on="gpus", vcpus="4", memory="4096", devices="gpu:1000")
    plain, sizes = make_vm("plain", vcpus="4", memory="4096"), SizeCounts()
    for vm in (there, plain):
        sizes.note(None, vm.spec)
    cluster = with_sizes(build_snapshot(nodes, [there], SchedulerSettings()), sizes.common())
    chosen = {
        policy: plan(cluster, request_of(of_its_own(plain, policy))).node_name
        for policy in (PlacementPolicy.PACK, PlacementPolicy.FIT)
    }
    assert chosen == {PlacementPolicy.PACK: "gpus", PlacementPolicy.FIT: "n1"}
    another = of_its_own(replace(there, status=plain.status), PlacementPolicy.FIT)
    assert plan(cluster, request_of(another)).node_name == "gpus"


def test_room_stays_useful_for_usual_vms() -> None:
    """The fuller node has room for a large VM of the usual size, and the other has not."""
    nodes = [make_node(name, cpus="16", memory="65536") for name in ("a", "b")]
    vms = [make_vm("v1", on="a", vcpus="7", memory="36000")]
    vms += [make_vm("v2", on="b", vcpus="10", memory="18000")]
    sizes = SizeCounts()
    for vm in (*vms, *(make_vm(f"large-{n}", vcpus="8", memory="16384") for n in range(9))):
        sizes.note(None, vm.spec)
    cluster = build_snapshot(nodes, vms, SchedulerSettings(cpu_overcommit=1.0))
    request = request_of(
        of_its_own(make_vm("small", vcpus="2", memory="1024"), PlacementPolicy.PACK)
    )
    assert plan(cluster, request).node_name == "a"
    assert plan(with_sizes(cluster, sizes.common()), request).node_name == "b"


def test_usual_sizes_follow_the_vms_but_seldom_change() -> None:
    sizes = SizeCounts()
    small, large = (make_vm("v", vcpus=n, memory="1024").spec for n in ("1", "8"))
    for _ in range(32):
        sizes.note(None, small)
    before = sizes.common()
    assert before == ((VmSize(1, 1024), 32),)
    sizes.note(small, small)
    sizes.note(None, large)
    assert sizes.common() is before
    for _ in range(31):
        sizes.note(small, large)
    assert sizes.common() == ((VmSize(8, 1024), 32), (VmSize(1, 1024), 1))
    for _ in range(32):
        sizes.note(large, None)
    sizes.note(small, None)
    assert sizes.common() == ()


async def test_placement_policy_can_be_set_for_cluster_tenant_and_vm() -> None:
    world = World()
    for name in ("n1", "n2"):
        world.join(name)

    async with world.client() as client:

        async def policy(**placement: Any) -> str:
            body = new_vm("web-1", placement=placement)
            answer = await client.post("/api/v1/vms?dry_run=true", json=body)
            (planned,) = answer.json()["vms"]
            chosen: str = planned["placement"]["policy"]
            return chosen

        cluster, tenant = POLICIES
        assert await policy() == "spread"
        await client.patch(cluster, json={"scheduler": {"policy": "pack"}})
        assert await policy() == "pack"
        shown = await client.patch(tenant, json={"placement_policy": "keep-empty"})
        assert shown.json()["placement_policy"] == "keep-empty"
        assert await policy() == "keep-empty"
        assert await policy(policy="spread") == "spread"
        unchanged = await client.patch(tenant, json={"description": "all"})
        assert unchanged.json()["placement_policy"] == "keep-empty"
        await client.patch(tenant, json={"placement_policy": None})
        assert await policy() == "pack"
        refused = await client.patch(tenant, json={"placement_policy": "best"})
        assert refused.status_code == 422
        assert refused.json()["errors"][0]["pointer"] == "/placement_policy"

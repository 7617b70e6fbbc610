"""Tests that VMs are placed, moved and restarted only on nodes that their tenant may use."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from controlplane.commands.vm.attempts import BindVm
from controlplane.scheduler.moves import move_request, restart_request
from controlplane.scheduler.place import plan
from controlplane.scheduler.planner import place
from controlplane.scheduler.reasons import ReasonCode
from controlplane.scheduler.request import PlacementRequest, SchedulerSettings, request_of
from controlplane.scheduler.snapshot import Snapshot, build_snapshot
from shared.derived.sharing import pool_id
from shared.records.identity import Share
from tests.worlds.core.reconcilers import Term
from tests.worlds.core.world import LEADER
from tests.worlds.scheduler.cluster_text import make_node, make_vm

SETTINGS = SchedulerSettings()
ROOM = {"cpus": "8", "memory": "8192", "pools": "default:100:100,san:500:500:shared"}
NODES = [make_node(name, **ROOM) for name in ("a", "b", "c")]
VM = replace(
    make_vm("v", vcpus="1", memory="512", disks="san:20", on="a", kernel="kernel"), tenant="web"
)
NEW = replace(make_vm("n", vcpus="1", memory="512", disks="san:20"), tenant="web")


def snapshot(**tenants: str) -> Snapshot:
    """Return three nodes, of which the named ones are for one tenant each."""
    shares = {f"node-{node}": (tenant,) for node, tenant in tenants.items()}
    return build_snapshot(NODES, [VM], SETTINGS).with_shares(
        {name: Share(id=name, tenants=found) for name, found in shares.items()}
    )


REQUESTS = {
    "placement": request_of(NEW),
    "migration": move_request(VM, NODES[0]),
    "restart": restart_request(VM, NODES[0]),
}


@pytest.mark.parametrize("request_", REQUESTS.values(), ids=REQUESTS)
def test_a_vm_goes_only_where_its_tenant_may(request_: PlacementRequest) -> None:
    free = snapshot(b="db", a="db").without(VM)
    assert plan(free, request_).node == place(free, request_).node == "node-c"
    nowhere = snapshot(a="db", b="db", c="db").without(VM)
    refused = plan(nowhere, request_)
    assert refused.node is None
    assert refused.refusals[ReasonCode.OTHER_TENANTS] == 3
    own = snapshot(a="db", b="web", c="db").without(VM)
    assert plan(own, request_).node == "node-b"


def test_a_vm_whose_disks_are_on_a_reserved_node_starts_there_again() -> None:
    assert plan(snapshot(a="db").without(VM), request_of(VM)).node == "node-a"


def test_a_reserved_pool_takes_no_new_disks_and_keeps_no_vm_from_moving() -> None:
    pool = Share(id=pool_id("san"), tenants=("db",))
    reserved = build_snapshot(NODES, [VM], SETTINGS).with_shares({pool.id: pool}).without(VM)
    refused = plan(reserved, request_of(NEW))
    assert {reason.message for each in refused.candidates for reason in each.reasons} == {
        "storage pool san is reserved for other tenants"
    }
    assert plan(reserved, move_request(VM, NODES[0])).node is not None
    assert plan(reserved, restart_request(VM, NODES[0])).node is not None


def test_the_sentence_for_a_tenant_leaves_others_nodes_out() -> None:
    huge = replace(request_of(NEW), memory_mib=100_000)
    assert plan(snapshot(a="db", b="db"), huge).summary() == (
        "none of 1 nodes can run the VM: insufficient_memory on 1"
    )
    nowhere = plan(snapshot(a="db", b="db", c="db"), huge)
    assert nowhere.summary() == "no node is available to the VM's tenant"


async def test_the_leader_keeps_to_shares_from_their_change_on() -> None:
    term = Term()
    term.capacity.current()
    node_id = term.world.node_id
    term.state.put(Share(id=node_id, tenants=("tenant-web",)), 1)
    vm_id, _ = term.world.create()
    await term.place.reconcile()
    assert term.world.vm(vm_id).status.node is None
    bind = BindVm(vm_id=vm_id, node_id=node_id, by=LEADER, check=term.capacity.check)
    assert "reserved for other tenants" in str(term.world.refused(bind))
    term.state.remove(Share, node_id)
    await term.place.reconcile()
    assert term.world.vm(vm_id).status.node == node_id

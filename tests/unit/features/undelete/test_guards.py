"""Tests that an undelete gets nothing that a creation would be refused."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from controlplane.commands.resources.shares import SetShare
from controlplane.commands.vm.vms import DeleteVm
from controlplane.features.undelete.commands.purging import Renumber
from shared.model import Node, Vm
from shared.parts.spec_parts import Cdrom
from shared.records.deleted import Deleted
from shared.records.images import Image
from shared.records.network.routers import FloatingIp
from tests.worlds.api.deleted import deleted_vm, report_removal, running_vm, used_volume
from tests.worlds.api.world import SYSTEM, World, new_vm
from tests.worlds.core.tables import DATES
from tests.worlds.features.routing_api_world import RoutingApiWorld

UNDELETE = "POST deleted-vms/web-1/actions/undelete"
UNDELETE_VOLUME = "POST deleted-volumes/orders/actions/undelete"


@pytest.fixture
async def world():
    world = World()
    world.join("n1")
    await world.call("POST tenants", {"name": "acme"})
    return world


def change(world, record, **changes):
    world.state.put(replace(record, **changes), world.state.revision)


@pytest.mark.parametrize(
    ("shared", "request_line", "why"),
    [
        ("pool/default", UNDELETE, "may no longer use storage pool 'default'"),
        ("pool/default", UNDELETE_VOLUME, "may no longer use storage pool 'default'"),
        ("node/n1", UNDELETE, "is reserved for other tenants"),
    ],
)
async def test_undelete_needs_access_to_its_pool_and_node(world, shared, request_line, why):
    deleted_vm(world)
    await world.call("DELETE volumes/" + used_volume(world))
    await world.call(f"PUT shares/{shared}", {"tenants": ["acme"]})

    assert why in (await world.call(request_line, None, 409))["detail"]
    assert world.asked == []

    await world.call(f"PUT shares/{shared}", {"tenants": None})
    await world.call(request_line)


@pytest.mark.parametrize("is_shared", [True, False])
async def test_cd_of_another_tenant_comes_back_only_while_it_is_shared(world, is_shared):
    owner = (await world.call("GET tenants/acme"))["id"]
    change(world, Image(id="image-1", name="setup", tenant=owner, **DATES))
    deleted = world.state.find(Deleted, deleted_vm(world))
    cdroms = (Cdrom(image="setup", pinned="image-1"),)
    change(world, deleted, vm=replace(deleted.vm, spec=replace(deleted.vm.spec, cdroms=cdroms)))
    if is_shared:
        world.apply(SetShare(kind="image", object_id="image-1", tenants=("default",), by=SYSTEM))

    notes = (await world.call(UNDELETE))["notes"]

    assert world.state.find(Vm, deleted.id).spec.cdroms == (cdroms if is_shared else (Cdrom(),))
    assert len(notes) == (not is_shared)


async def test_record_that_waits_for_a_node_excuses_no_violation_of_a_rule(world):
    vm_id, node = running_vm(world), world.state.named(Node, "n1")
    change(world, node, boot_id=f"off {node.boot_id}")
    world.apply(DeleteVm(vm_id=vm_id, by=SYSTEM))
    number = world.state.find(Deleted, vm_id).number
    world.apply(Renumber(item_id=vm_id, number=number, node=world.join("n2")))
    assert vm_id in world.state.vms
    rule = {"name": "owner", "expression": "'owner' in vm.labels", "message": "no", "mode": "deny"}
    await world.call("POST admission-rules", rule)

    assert (await world.call(UNDELETE, None, 422))["code"] == "rule_violated"


@pytest.mark.parametrize("is_overlay", [False, True])
async def test_nic_of_a_deleted_overlay_network_joins_no_shared_one_of_its_name(is_overlay):
    world = RoutingApiWorld()
    await world.overlay("back", subnet="10.0.1.0/24")
    # The default security group would not fit a bridged network.
    nics = [{"network": "back", "unfiltered": True}]
    vm_id = (await world.call("POST vms", new_vm("web-1", nics=nics)))["target"]
    world.run(vm_id, world.node_id)
    await world.call("DELETE vms/web-1")
    report_removal(world, vm_id)
    await world.call("DELETE networks/back")
    if is_overlay:
        await world.overlay("back", subnet="10.0.1.0/24")
    else:
        await world.bridged("back")

    notes = (await world.call(UNDELETE))["notes"]

    assert len(world.vm("web-1").ports) == is_overlay
    assert ["is left out" in note for note in notes] == ([] if is_overlay else [True])


@pytest.mark.parametrize("since", ["nothing", "load balancer", "no router"])
async def test_floating_ip_returns_only_if_it_is_free_and_leads_to_the_vm(since):
    world = RoutingApiWorld()
    await world.furnish()
    await world.member("web-2", app="web")
    await world.overlay("back", subnet="10.0.1.0/24", router="edge")
    vm = await world.member("web-1", network="back")
    address = await world.call("POST floating-ips", {"network": "public", "vm": "web-1"})
    await world.call("DELETE vms/web-1")
    report_removal(world, vm.id)
    if since == "load balancer":
        balancer = {"floating_ip": address["name"], "port": 443, "selector": {"app": "web"}}
        await world.call("POST load-balancers", {"name": "site", **balancer})
    elif since == "no router":
        await world.call("PATCH networks/back", {"router": None})

    notes = (await world.call(UNDELETE))["notes"]

    is_back = since == "nothing"
    assert world.state.find(FloatingIp, address["id"]).vm == (vm.id if is_back else "")
    assert [address["name"] in note for note in notes] == ([] if is_back else [True])

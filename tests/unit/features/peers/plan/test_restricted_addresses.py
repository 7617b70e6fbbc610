"""Tests that a tenant's VM brings no address from a peer that the tenant could not request here."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from controlplane.features.recovery.reconcilers.standby_vms import StandbyVms
from shared.errors import StateConflict
from shared.records.identity import Tenant
from shared.records.peering.peers import Peer
from tests.unit.features.peers.plan.conftest import ADDRESS, MIGRATE, PROD
from tests.worlds.api.world import new_vm

RED = {"x-novacron-tenant": "red"}
VENDOR_MAC = "3c:ec:ef:00:00:01"
FIRST = "10.0.4.100"


@pytest.fixture
async def red(clusters):
    """Rome's bridge has a range without ``ADDRESS``, and Berlin has an overlay network."""
    berlin, rome = clusters
    for cluster, peer in ((berlin, "rome"), (rome, "berlin")):
        await cluster.call("POST tenants", {"name": "red"})
        await cluster.call(f"DELETE peers/{peer}")
    grant = {"name": "rome", "tenants": ["red"]}
    offer = await berlin.call("POST peer-tokens", grant)
    await rome.call("POST peers", {"name": "berlin", "token": offer["token"]})
    overlay = {"name": "own", "overlay": True, "subnet": PROD["subnet"]}
    await berlin.call("POST networks", overlay, **RED)
    await rome.call("POST networks", PROD | {"first": FIRST, "last": "10.0.4.200"})
    return berlin, rome


async def guest(berlin, **nic):
    spec = {"nics": [nic], "disks": [{"name": "root", "size_gib": 10}]}
    created = await berlin.call("POST vms", new_vm("web-1", **spec), **RED)
    berlin.run(created["target"], berlin.node_id)
    vm = berlin.state.vms[created["target"]].record
    berlin.change(vm, status=replace(vm.status, addresses=(ADDRESS,)))
    return vm


@pytest.mark.parametrize(
    ("nic", "address", "warning"),
    [
        ({"network": "prod", "address": ADDRESS}, ADDRESS, "address_restricted"),
        ({"network": "own", "address": ADDRESS}, FIRST, "address_changes"),
        ({"network": "lan"}, FIRST, "address_changes"),
        ({"network": "own", "address": FIRST, "mac": VENDOR_MAC}, FIRST, "address_unchecked"),
    ],
)
async def test_only_an_address_that_the_source_has_allowed_is_kept(red, nic, address, warning):
    berlin, rome = red
    await guest(berlin, **nic)

    order = {"vm": "web-1", "networks": {nic["network"]: "prod"}}
    plan = await rome.call(f"{MIGRATE}?dry_run=true", order, **RED)

    assert plan["spec"]["nics"][0]["address"] == address
    assert warning in [reason["code"] for reason in plan["coded_warnings"]]


async def test_overlay_nic_needs_consent_for_a_network_of_the_nodes_configuration(red):
    berlin, rome = red
    rome.report(networks=("own",))
    await guest(berlin, network="own")

    plan = await rome.call(f"{MIGRATE}?dry_run=true", {"vm": "web-1"}, **RED)

    assert "others can use it here" in plan["obstacles"][0]["message"]


async def test_recovery_plan_brings_no_unchecked_mac_to_a_bridge(red):
    berlin, rome = red
    for cluster in red:
        await cluster.call("POST security-groups", {"name": "web", "allow": ["tcp:80"]}, **RED)
    vm = await guest(berlin, network="own", address=FIRST, mac=VENDOR_MAC, groups=["web"])
    tenant = rome.state.named(Tenant, "red").id
    plan = SimpleNamespace(tenant=tenant, networks={"own": "prod"}, pools={})
    source = SimpleNamespace(vm=vm.id, cell=berlin.cell_id, peer="berlin")
    member = SimpleNamespace(source=source, vm="", tenant=tenant)
    standbys = StandbyVms(SimpleNamespace(ports=rome.context.ports, state=rome.state), None)

    with pytest.raises(StateConflict, match=r"its MAC.*replace that NIC"):
        await standbys.follow(rome.state.named(Peer, "berlin"), plan, member)

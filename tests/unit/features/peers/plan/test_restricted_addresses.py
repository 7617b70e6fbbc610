"""Tests that a tenant's VM brings no address from a peer that the tenant could not request here."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from controlplane.commands.record_view import RecordView
from controlplane.features.peers.services.plan_nics import NicPlan
from controlplane.features.recovery.reconcilers.standby_vms import StandbyVms
from shared.errors import StateConflict
from shared.model import Vm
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


async def guest(cluster, **nic):
    spec = {"nics": [nic], "disks": [{"name": "root", "size_gib": 10}]}
    created = await cluster.call("POST vms", new_vm("web-1", **spec), **RED)
    cluster.run(created["target"], cluster.node_id)
    vm = cluster.state.vms[created["target"]].record
    cluster.change(vm, status=replace(vm.status, addresses=(ADDRESS,)))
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


async def test_mac_from_an_unguarded_bridge_is_unchecked(red):
    berlin, rome = red
    await berlin.call("POST networks", {"name": "open", "bridge": "br0", "guarded": False})
    await guest(berlin, network="open", mac=VENDOR_MAC)

    order = {"vm": "web-1", "networks": {"open": "prod"}}
    plan = await rome.call(f"{MIGRATE}?dry_run=true", order, **RED)

    assert "address_unchecked" in [reason["code"] for reason in plan["coded_warnings"]]


async def test_a_guest_that_returns_keeps_what_it_had_here(red):
    berlin, rome = red
    vm = await guest(berlin, network="own", address=ADDRESS, mac=VENDOR_MAC)
    old = await guest(rome, network="prod", address=ADDRESS, mac=VENDOR_MAC)
    found = SimpleNamespace(ports=vm.ports, addresses=(), groups={}, domain_uuid=old.domain_uuid)
    records, arriving = RecordView.without(rome.state, Vm, old.id), replace(vm, tenant=old.tenant)

    plan = NicPlan(records, arriving, found, {"own": "prod"}, old)

    assert plan.nics[0].address == ADDRESS
    assert not [warning for warning in plan.warnings if warning.code.startswith("address_")]


async def test_a_standby_keeps_the_address_that_has_replaced_the_originals(red):
    berlin, rome = red
    vm = await guest(berlin, network="own", address=ADDRESS)
    old = await guest(rome, network="prod", address="10.0.4.150", mac=vm.ports[0].mac)
    found = SimpleNamespace(ports=vm.ports, addresses=(), groups={}, domain_uuid=old.domain_uuid)
    nics = (replace(vm.spec.nics[0], mac=vm.ports[0].mac),)
    arriving = replace(vm, tenant=old.tenant, spec=replace(vm.spec, nics=nics))

    plan = NicPlan(
        RecordView.without(rome.state, Vm, old.id), arriving, found, {"own": "prod"}, old
    )

    assert plan.nics[0].address == "10.0.4.150"
    assert "address_changes" in [warning.code for warning in plan.warnings]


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

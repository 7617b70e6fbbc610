"""Tests VLAN trunks through the API: their definitions, who may use them, and on which nodes."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from controlplane.commands.resources import networks
from controlplane.commands.resources.networks import CreateNetwork
from controlplane.commands.upgrade import TOPOLOGY_LEVEL
from controlplane.commands.vm.adoption import plugged
from controlplane.services.checks.networks import check_tags
from controlplane.services.spec.os_presets import setup_nics
from shared.errors import UpgradeUnfinished
from shared.messages.foreign_domains import ForeignNic
from shared.parts.attachments import BridgeFacts
from shared.parts.ovn import UplinkFacts
from shared.records.networks import Network
from tests.source_tree import text
from tests.worlds.api.tenant_world import OVN
from tests.worlds.api.world import SYSTEM, new_vm
from tests.worlds.commands.adoption_commands import domain
from tests.worlds.features.ovn_api_world import OvnApiWorld

TRUNK = {"name": "fw", "bridge": "br0", "trunk": "30-39,20", "guarded": False}
RANGE = {"subnet": "192.0.2.0/24", "first": "192.0.2.100", "last": "192.0.2.110"}
ADMIN = "default"


@pytest.fixture
async def world() -> OvnApiWorld:
    world = OvnApiWorld()
    world.join("old", bridges=(BridgeFacts(name="br0", vlans=True),))
    world.join("able", bridges=(BridgeFacts(name="br0", vlans=True, trunks=True),))
    await world.call("POST networks", TRUNK, by=ADMIN)
    return world


async def test_invalid_trunk_is_refused_with_all_its_faults(world: OvnApiWorld) -> None:
    malformed = ("", "0", "4095", "1-4095", "39-30", "20,", "-5", "1-2-3", "20, 30", "all", "٢")
    for change, pointers in (
        *(({"trunk": trunk}, {"/trunk"}) for trunk in malformed),
        ({"trunk": "20,1-3"}, {"/trunk"}),
        ({"bridge": None}, {"/trunk"}),
        ({"nat": True}, {"/bridge"}),
        ({"guarded": True, "vlan": 7, "dhcp6": True}, {"/guarded", "/vlan", "/dhcp6"}),
        ({"subnet": "10.0.4.0/24", "dns": ["10.0.4.1"]}, {"/subnet", "/dns"}),
        ({"bridge": None, "overlay": True}, {"/trunk"}),
        ({"bridge": None, "uplink": "wan", **RANGE}, {"/trunk"}),
    ):
        faults = await world.faults("POST networks", TRUNK | {"name": "new"} | change, by=ADMIN)
        assert faults.keys() == pointers, change
    assert await world.faults("PATCH networks/fw", {"dns": ["10.0.4.1"]}, by=ADMIN)
    assert len(world.state.networks) == 1


async def test_only_a_share_opens_a_trunk_to_a_tenant(world: OvnApiWorld) -> None:
    await world.call("POST networks", TRUNK | {"name": "mine"}, status=403)
    body = new_vm("web", nics=[{"network": "fw"}])
    for shared, user in ((None, ADMIN), (["red"], "red"), (None, ADMIN)):
        await world.call("PUT shares/network/fw", {"tenants": shared}, by=ADMIN)
        for by in world.tenants:
            await world.call("POST placement-plans", body, by=by, status=0 if by == user else 422)
            await world.call("GET networks/fw", by=by, status=0 if by in (user, ADMIN) else 404)


async def test_administrator_alone_sees_the_networks_in_its_vlans(world: OvnApiWorld) -> None:
    world.join("edge", ovn=replace(OVN, uplinks=(UplinkFacts(name="wan", bridge="br0", mtu=1500),)))
    await world.call(
        "POST networks", {"name": "wan", "uplink": "wan", "vlan": 39, **RANGE}, by=ADMIN
    )
    await world.bridged("blues", only="blue", vlan=20)
    await world.bridged("beside", vlan=40)
    await world.bridged("elsewhere", bridge="br1", vlan=20)
    await world.bridged("untagged")
    await world.bridged("twin", trunk="2-20", guarded=False)
    await world.call("PUT shares/network/fw", {"tenants": ["red"]}, by=ADMIN)

    for name, by, reached in (
        ("fw", ADMIN, ["blues", "twin", "wan"]),
        ("twin", ADMIN, ["blues", "fw"]),
        ("blues", ADMIN, []),
        ("fw", "red", []),
    ):
        assert (await world.call(f"GET networks/{name}", by=by))["reaches"] == reached


async def test_vm_goes_only_to_a_bridge_that_limits_its_tags(world: OvnApiWorld) -> None:
    view = await world.call("GET networks/fw", by=ADMIN)
    assert (view["trunk"], view["nodes"]) == (TRUNK["trunk"], ["able"])
    plan = await world.call("POST placement-plans", new_vm(nics=[{"network": "fw"}]), by=ADMIN)
    refused = {node["node_name"] for node in plan["candidates"] if "libvirt 11" in str(node)}
    assert (plan["node_name"], refused) == ("able", {"n1", "old"})

    world.run((await world.create("web", by=ADMIN, power="running")).id, world.node_id)
    faults = await world.faults("POST vms/web/nics", {"network": "fw"}, by=ADMIN)
    assert "libvirt 11" in faults["/network"]


async def test_nic_on_a_trunk_has_its_tags_and_no_security_group(world: OvnApiWorld) -> None:
    await world.call("POST security-groups", {"name": "web"}, by=ADMIN)
    (port,) = (await world.create("router", "fw", by=ADMIN)).ports
    assert (port.trunk, port.vlan, port.guarded) == (TRUNK["trunk"], None, False)
    nic = {"network": "fw", "groups": ["web"]}
    for request, body in (
        ("POST vms", new_vm("other", nics=[nic])),
        ("POST vms/router/nics", nic),
        ("PATCH vms/router/nics/fw", {"groups": ["web"]}),
    ):
        assert "drop all tagged frames" in str(await world.faults(request, body, by=ADMIN))


async def test_no_vm_gets_a_trunk_without_asking_for_it(world: OvnApiWorld) -> None:
    networks = [stored.record for stored in world.state.networks.values()]
    nic = ForeignNic(mac="52:54:00:aa:bb:cc", bridge="br0")
    assert plugged(networks, domain(nics=(nic,)))[0] == ()
    assert setup_nics(world.state, ADMIN) == ()


@pytest.mark.parametrize(
    ("fields", "is_finalized", "drops", "passes_all"),
    [
        ({"guarded": False}, True, True, False),
        ({"guarded": False, "vlan": 20}, True, True, False),
        ({"guarded": False}, False, False, True),
        ({"guarded": False, "trunk": "20"}, True, False, False),
        ({"guarded": False, "bridge": None, "nat": True}, True, False, False),
        ({}, True, False, False),
    ],
)
async def test_unguarded_network_drops_tags_unless_it_is_a_trunk_or_older(
    world: OvnApiWorld, fields: dict[str, object], is_finalized: bool, drops: bool, passes_all: bool
) -> None:
    cluster = world.state.cluster()
    if not is_finalized:
        world.state.put(replace(cluster, schema_level=TOPOLOGY_LEVEL), world.state.revision)
    await world.bridged("open", **fields)
    world.state.put(cluster, world.state.revision)

    (port,) = (await world.create("router", "open", by=ADMIN)).ports
    view = await world.call("GET networks/open", by=ADMIN)
    assert (port.drops_tags, view["passes_all_tags"]) == (drops, passes_all)


@pytest.mark.parametrize(
    ("tenant", "is_finalized", "guarded", "is_finding"),
    [("red", True, True, False), ("red", False, False, True), (ADMIN, True, False, False)],
)
async def test_only_the_default_tenant_is_unguarded_in_a_network_without_a_record(
    world: OvnApiWorld, tenant: str, is_finalized: bool, guarded: bool, is_finding: bool
) -> None:
    def findings() -> list[tuple[str, bool]]:
        return [(issue.name, "anti-spoofing" in issue.detail) for issue in check_tags(world.state)]

    world.join("n1", networks=("plain",))
    cluster = world.state.cluster()
    if not is_finalized:
        world.before_finalizing()
    (port,) = (await world.create("web", "plain", by=tenant)).ports
    world.state.put(cluster, world.state.revision)
    assert (port.guarded, findings()) == (guarded, [("plain", True)] * is_finding)
    await world.call("GET findings", by=ADMIN)

    await world.call("POST networks", {"name": "plain"}, by=ADMIN)
    assert findings() == [("plain", True)] * is_finding
    await world.call("DELETE vms/web/nics/plain", by=tenant)
    await world.call("POST vms/web/nics", {"network": "plain"}, by=tenant)
    assert findings() == []


async def test_old_network_drops_tags_except_on_existing_nics_of_the_default_tenant(
    world: OvnApiWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    def warnings() -> list[tuple[str, bool]]:
        return [(issue.own, "--drop-tags" in issue.remedy) for issue in check_tags(world.state)]

    monkeypatch.setattr(networks, "VMS_AT_ONCE", 1)
    cluster, request, drop = world.state.cluster(), "PATCH networks/open", {"drop_tags": True}
    world.state.put(replace(cluster, schema_level=TOPOLOGY_LEVEL), world.state.revision)
    await world.bridged("open", guarded=False)
    await world.create("firewall", "open", by=ADMIN)
    await world.bridged("other", guarded=False)
    await world.create("web", "open")
    await world.create("www", "open", "other")
    assert (await world.call(request, drop, by=ADMIN, status=409))["code"] == "upgrade_unfinished"
    assert warnings() == []
    world.state.put(cluster, world.state.revision)
    assert warnings() == [(": web, www", True), (": www", True)]
    findings = (await world.call("GET findings", by=ADMIN))["items"]
    assert "network_passes_tags" in {each["code"] for each in findings}

    await world.call(request, drop, status=403)
    assert "/drop_tags" in await world.faults(request, drop | {"dns": []}, by=ADMIN)
    assert "/drop_tags" in await world.faults("PATCH networks/fw", drop, by=ADMIN)
    assert not (await world.call(request, drop, by=ADMIN))["passes_all_tags"]
    assert (await world.create("new", "open")).ports[0].drops_tags
    assert sum(world.vm(name).ports[0].drops_tags for name in ("web", "www")) == 1
    assert [can_drop for _, can_drop in warnings()] == [True, True]

    await world.call(request, drop, by=ADMIN)
    assert [port.drops_tags for port in world.vm("www").ports] == [True, False]
    assert warnings() == [(": firewall", False), (": www", True)]


async def test_trunk_waits_for_the_finalized_upgrade(world: OvnApiWorld) -> None:
    cluster, network = world.state.cluster(), world.state.named(Network, "fw")
    world.state.put(replace(cluster, schema_level=TOPOLOGY_LEVEL), world.state.revision)
    world.sent.clear()
    refused = await world.call("POST networks", TRUNK | {"name": "new"}, by=ADMIN, status=409)
    # A leader of release 0.7 would drop the tags.
    assert (refused["code"], "CreateNetwork" in world.sent) == ("upgrade_unfinished", False)
    with pytest.raises(UpgradeUnfinished):
        world.apply(CreateNetwork(network=replace(network, id="", name="new"), by=SYSTEM))


def test_console_names_the_limit_of_dropping_tags_and_the_command_for_the_rest() -> None:
    source = text("controlplane/console/static/app/pages/networks/networks.js")
    assert f"at most {networks.VMS_AT_ONCE} VMs" in source
    assert "novacron network set ${quoted(name)} --drop-tags" in source

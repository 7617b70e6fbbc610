"""Tests security groups and the groups of NICs through the API."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from controlplane.services.spec.vm_copies import copied_spec
from shared.parts.adoption import Adoption
from shared.parts.firewall import GROUPS_PER_NIC_MAX, RULES_MAX
from tests.worlds.api.world import new_vm
from tests.worlds.features.routing_api_world import RoutingApiWorld


@pytest.fixture
async def world() -> RoutingApiWorld:
    world = RoutingApiWorld()
    await world.furnish()
    return world


async def groups_of(world: RoutingApiWorld, vm: str) -> list[list[str]]:
    return [nic["groups"] for nic in (await world.call(f"GET vms/{vm}/nics"))["items"]]


async def test_only_a_guarded_overlay_nic_gets_the_default_group(world: RoutingApiWorld) -> None:
    await world.overlay("open", guarded=False)
    await world.bridged("lan")
    await world.create("a", "app", "open", "lan")

    nics = (await world.call("GET vms/a/nics"))["items"]

    assert [nic["groups"] for nic in nics] == [["default"], [], []]
    assert [nic["allowed"] for nic in nics] == [["ping", "any@default"], None, None]
    assert (await world.call("GET security-groups/default"))["allow_out"] == ["any"]


async def test_nic_changes_between_groups_default_and_unfiltered(world: RoutingApiWorld) -> None:
    await world.group("web", "tcp:443")
    await world.member("a")
    for patch, expected in (
        ({"groups": ["web"]}, ["web"]),
        ({"unfiltered": True}, []),
        ({}, ["default"]),
    ):
        await world.call("PATCH vms/a/nics/app", patch)
        assert await groups_of(world, "a") == [expected]


async def test_added_nic_gets_its_groups(world: RoutingApiWorld) -> None:
    await world.group("web")
    await world.create("a")
    await world.call("POST vms/a/nics", {"network": "app"})
    await world.call("POST vms/a/nics", {"network": "app", "groups": ["web"]})
    assert await groups_of(world, "a") == [["default"], ["web"]]


async def test_copy_of_a_nic_from_before_the_upgrade_is_unfiltered(world: RoutingApiWorld) -> None:
    cluster = world.state.cluster()
    world.as_release_0_6()
    old = await world.create("old", "app")
    world.state.put(cluster, world.state.revision)

    (nic,) = copied_spec(old, ()).nics
    await world.call(
        "POST vms", new_vm("copy", nics=[{"network": "app", "unfiltered": nic.unfiltered}])
    )

    assert await groups_of(world, "old") == await groups_of(world, "copy") == [[]]


async def test_default_group_can_be_changed_before_its_first_use(world: RoutingApiWorld) -> None:
    changed = await world.call("PATCH security-groups/default", {"add": ["tcp:22"]}, by="blue")
    assert changed["allow"] == ["ping", "any@default", "tcp:22"]
    assert (await world.call("GET security-groups/default"))["allow"] == ["ping", "any@default"]


async def test_default_group_keeps_no_tenant_from_being_deleted(world: RoutingApiWorld) -> None:
    await world.overlay(by="blue")
    await world.call("DELETE networks/app", by="blue")
    await world.call("DELETE tenants/blue", by="default")


async def test_all_faults_of_a_group_come_at_once(world: RoutingApiWorld) -> None:
    body = {"name": "10.0", "allow": ["tcp:0", "tcp:22@wbe"], "allow_out": ["53"]}
    faults = await world.faults("POST security-groups", body)
    assert faults.keys() == {"/name", "/allow/0", "/allow", "/allow_out/0"}


async def test_group_of_another_tenant_does_not_exist(world: RoutingApiWorld) -> None:
    theirs = await world.call("POST security-groups", {"name": "db"}, by="blue")
    await world.member("a")
    for name in ("db", theirs["id"]):
        assert "/groups/0" in await world.faults("PATCH vms/a/nics/app", {"groups": [name]})
        rule = {"name": "web", "allow": [f"any@{name}"]}
        assert "/allow" in await world.faults("POST security-groups", rule)


async def test_limits_of_rules_and_groups(world: RoutingApiWorld) -> None:
    await world.group("full", *(f"tcp:{port}" for port in range(1, RULES_MAX)))
    await world.member("a")
    assert (
        "not 101" in (await world.faults("PATCH security-groups/full", {"add": ["ping"]}))["/allow"]
    )
    many = [f"g{number}" for number in range(GROUPS_PER_NIC_MAX + 1)]
    assert "/groups" in await world.faults("PATCH vms/a/nics/app", {"groups": many})


async def test_rule_to_remove_must_exist(world: RoutingApiWorld) -> None:
    await world.group("web", "tcp:22@10.0.0.0/8")
    faults = await world.faults("PATCH security-groups/web", {"remove": ["tcp:22@10.0.0.0/16"]})
    assert faults == {
        "/remove/0": "the group has no rule tcp:22@10.0.0.0/16: did you mean tcp:22@10.0.0.0/8?"
    }


async def test_group_in_use_cannot_be_deleted(world: RoutingApiWorld) -> None:
    await world.group("web", "any@web")
    await world.group("db", "tcp:5432@web")
    await world.member("a", "web")
    assert "1 VM (a) and 1 other group (db)" in await world.conflict("DELETE security-groups/web")

    await world.call("DELETE security-groups/db")
    await world.call("PATCH vms/a/nics/app", {})
    await world.call("DELETE security-groups/web")


async def test_groups_are_no_peers_on_a_bridge(world: RoutingApiWorld) -> None:
    await world.bridged("lan")
    await world.group("web", "tcp:443")
    body = new_vm("a", power="stopped", nics=[{"network": "lan", "groups": ["web", "default"]}])
    assert (await world.faults("POST vms", body)).keys() == {"/spec/nics/0/groups/1"}

    body["spec"]["nics"][0]["groups"] = ["web"]
    await world.call("POST vms", body)
    faults = await world.faults("PATCH security-groups/web", {"add_out": ["any@web"]})
    assert "1 VM (a) has 'web' on a bridge" in faults["/allow_out"]


async def test_running_vm_gets_no_group_that_its_node_cannot_enforce(
    world: RoutingApiWorld,
) -> None:
    await world.bridged("lan")
    await world.group("web")
    await world.member("a", network="lan")
    faults = await world.faults("PATCH vms/a/nics/lan", {"groups": ["web"]})
    assert "agent_bridge_firewall" in faults["/groups"]
    assert "n1" not in faults["/groups"]

    node = world.state.nodes[world.node_id].record
    inventory = replace(node.inventory, filters_bridges=True)
    world.state.put(replace(node, inventory=inventory), world.state.revision)
    await world.call("PATCH vms/a/nics/lan", {"groups": ["web"]})


async def test_adopted_vm_gets_no_group(world: RoutingApiWorld) -> None:
    vm = await world.member("a")
    world.state.put(replace(vm, adoption=Adoption()), world.state.revision)
    assert "adopted" in await world.conflict("PATCH vms/a/nics/app", {"groups": ["default"]})


async def test_dry_run_names_what_no_other_rule_keeps_open(world: RoutingApiWorld) -> None:
    await world.group("web", "tcp:443", "tcp:22")
    await world.group("wide", "tcp:400-500")
    await world.member("a", "web", app="web")
    await world.member("b", "web", "wide", app="web")
    await world.call("POST floating-ips", {"network": "public", "vm": "a"})
    address = (await world.call("POST floating-ips", {"network": "public"}))["address"]
    balancer = {"name": "site", "floating_ip": address, "port": 443, "selector": {"app": "web"}}
    await world.call("POST load-balancers", balancer)

    plan = await world.call("PATCH security-groups/web?dry_run=true", {"remove": ["tcp:443"]})

    cut_off = {"inbound": True, "rule": "tcp:443", "vm_count": 1, "vms": ["a"]}
    cut_off |= {"floating_ips": ["192.0.2.11"], "load_balancers": ["site"], "readiness_checks": []}
    cut_off |= {"surviving_vms": [], "delayed_vms": []}
    assert plan == {"allow": ["tcp:22"], "allow_out": ["any"], "cut_off": [cut_off]}
    assert (await world.call("GET security-groups/web"))["allow"] == ["tcp:443", "tcp:22"]


@pytest.mark.parametrize(
    ("inbound", "outbound", "patch", "survives"),
    [
        ("tcp:80", "any", {"allow": []}, True),
        ("any", "tcp:443", {"allow": []}, True),
        ("tcp:80@10.1.0.0/16", "tcp@10.0.0.0/8", {"allow": []}, True),
        ("tcp:80@10.0.0.0/8", "tcp@10.1.0.0/16", {"allow": []}, True),
        ("tcp:80", "any", {"allow_out": []}, True),
        ("tcp:80@10.1.0.0/16", "tcp@10.2.0.0/16", {"allow": []}, False),
        ("tcp:80@10.1.0.0/16", "any@fd00::/8", {"allow": []}, False),
        ("tcp:80", "udp:53", {"allow": []}, False),
        ("udp:53", "any", {"allow": []}, False),
        ("tcp:80", "any", {"allow": [], "allow_out": []}, False),
    ],
)
async def test_dry_run_names_migrated_vms_whose_connections_survive(
    world: RoutingApiWorld, inbound: str, outbound: str, patch: object, survives: bool
) -> None:
    await world.group("web", inbound, allow_out=[outbound])
    await world.member("stayed", "web")
    vm = await world.member("moved", "web")
    status = replace(vm.status, attempt=replace(vm.status.attempt, arrived=True))
    world.state.put(replace(vm, status=status), world.state.revision)

    plan = await world.call("PATCH security-groups/web?dry_run=true", patch)

    assert plan["cut_off"][0]["surviving_vms"] == ["moved"] * survives


async def test_first_group_of_an_unfiltered_nic_cuts_off_the_rest(world: RoutingApiWorld) -> None:
    await world.overlay("open", guarded=False)
    await world.member("a", network="open")
    plan = await world.call("PATCH vms/a/nics/open?dry_run=true", {"groups": ["default"]})
    assert [(cut["inbound"], cut["rule"]) for cut in plan["cut_off"]] == [(True, "any")]


async def test_rules_without_effect_get_warnings(world: RoutingApiWorld) -> None:
    await world.group("web")
    group = await world.group("db", "tcp:5432@web", allow_out=["any", "udp:53"])
    assert [warning.split(":")[0] for warning in group["warnings"]] == [
        "tcp",
        "the outbound rule 'any' allows everything",
    ]

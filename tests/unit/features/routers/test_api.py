"""Tests outside networks, routers, floating IPs and load balancers through the API."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.commands.network.routing import BACKENDS_MAX
from controlplane.commands.upgrade import TOPOLOGY_LEVEL
from controlplane.features.ovn.projection import wiring_of
from controlplane.features.ovn.router_rows import add_router
from controlplane.features.ovn.rows import RowSet, row_uuid
from controlplane.features.ovn.wiring import LogicalRouter
from controlplane.features.routers.checks import _nothing_closed
from controlplane.features.routers.commands.load_balancers import NoteBackendHealth
from shared.model import Vm
from shared.parts.ovn import OvnService, OvnState
from shared.records.network.routers import PROTECTED_HOSTS, ProtectedHosts
from shared.records.vm_groups import VmGroup
from tests.worlds.api.world import BORN, new_vm
from tests.worlds.features.routing import OVN, PUBLIC
from tests.worlds.features.routing_api_world import RoutingApiWorld

FIRST_FREE = "192.0.2.11"
BALANCER = {"name": "site", "floating_ip": FIRST_FREE, "port": 443, "selector": {"app": "web"}}


@pytest.fixture
async def world() -> RoutingApiWorld:
    world = RoutingApiWorld()
    await world.furnish()
    return world


async def floating_ip(world: RoutingApiWorld, **fields: Any) -> Any:
    return await world.call("POST floating-ips", {"network": "public", **fields})


async def test_all_faults_of_an_outside_network_come_at_once(world: RoutingApiWorld) -> None:
    body = {"name": "x", "uplink": "wam", "nat": True, "subnet": "10.9.0.0/24", "first": "10.8.0.1"}
    faults = await world.faults("POST networks", body, by="default")
    assert faults.keys() == {"/uplink", "/nat", "/first", "/last"}
    assert "did you mean wan?" in faults["/uplink"]


async def test_nothing_else_assigns_an_outside_range(world: RoutingApiWorld) -> None:
    lan = {"name": "lan", "bridge": "br0", "subnet": PUBLIC["subnet"]}
    second = {"name": "second", "uplink": "wan", **PUBLIC, "first": PUBLIC["last"]}
    for body in (lan, second):
        assert "/first" in await world.faults("POST networks", body, by="default")

    await world.call("POST networks", lan | {"last": "192.0.2.9"}, by="default")
    wish = new_vm("a", nics=[{"network": "lan", "address": FIRST_FREE}])
    assert "reserved" in (await world.faults("POST vms", wish))["/spec/nics/0/address"]
    direct = new_vm("a", nics=[{"network": "public"}])
    assert "only routers" in (await world.faults("POST vms", direct))["/spec/nics/0/network"]


async def test_existing_network_skips_a_range_that_no_vm_uses(world: RoutingApiWorld) -> None:
    await world.bridged("lan", subnet="10.9.0.0/24", gateway="10.9.0.1")
    await world.create("a", "lan")
    body = {"name": "x", "uplink": "wan", "subnet": "10.9.0.0/24", "last": "10.9.0.9"}
    faults = await world.faults("POST networks", body | {"first": "10.9.0.2"}, by="default")
    assert "1 VM (a)" in faults["/first"]

    made = await world.call("POST networks", body | {"first": "10.9.0.3"}, by="default")

    assert (made["gateway"], made["uplink"], made["nodes"]) == ("10.9.0.1", "wan", ["n1"])
    assert (await world.create("b", "lan")).ports[0].address == "10.9.0.10/24"


async def test_only_administrators_close_subnets_of_outside_networks(
    world: RoutingApiWorld,
) -> None:
    body = {"closed": ["192.0.2.0/29", "10.0.8.1"]}
    await world.call("PATCH networks/public", body, status=403)
    assert (await world.call("PATCH networks/public", body, by="default"))["closed"] == body[
        "closed"
    ]

    bad = {"closed": ["10.0.8.1/24", "fd00::/8", "10.0.8.0/024"], "router": None}
    faults = await world.faults("PATCH networks/public", bad, by="default")
    assert faults.keys() == {"/closed/0", "/closed/1", "/closed/2", "/router"}
    assert "such as 10.0.8.0/24" in faults["/closed/0"]
    for other in ({"overlay": True}, {"nat": True}):
        new = {"name": "x", **other, **body}
        assert "/closed" in await world.faults("POST networks", new, by="default")
    await world.bridged("lan")
    assert "/closed" in await world.faults("PATCH networks/lan", body, by="default")


async def test_closed_subnets_wait_for_the_upgrade(world: RoutingApiWorld) -> None:
    cluster, body = world.state.cluster(), {"closed": ["10.0.8.0/24"]}
    new = {"name": "x", "uplink": "wan", "subnet": "10.9.0.0/24", "first": "10.9.0.5"} | body
    made = await world.call("POST networks", new | {"last": "10.9.0.9"}, by="default")
    assert made["closed"] == body["closed"]
    world.state.put(replace(cluster, schema_level=TOPOLOGY_LEVEL), world.state.revision)

    for request, sent in (("POST networks", new), ("PATCH networks/public", body)):
        problem = await world.call(request, sent, by="default", status=409)
        assert problem["code"] == "upgrade_unfinished"


async def test_tenant_creates_no_outside_network(world: RoutingApiWorld) -> None:
    await world.call("POST networks", {"name": "x", "uplink": "wan", **PUBLIC}, status=403)


async def test_outside_network_of_other_tenants_does_not_exist(world: RoutingApiWorld) -> None:
    await world.call("PUT shares/network/public", {"tenants": ["red"]}, by="default")
    assert "/network" in await world.faults("POST floating-ips", {"network": "public"}, by="blue")


async def test_only_cluster_roles_see_and_choose_gateways(world: RoutingApiWorld) -> None:
    router = await world.call("GET routers/edge")
    assert (router["address"], router["networks"], router["gateways"]) == (
        "192.0.2.10",
        ["app"],
        [],
    )
    await world.call("PATCH routers/edge", {"gateway": "n1"}, status=403)
    own = await world.call("POST routers", {"name": "own", "outside": "public"}, by="default")
    assert (own["gateways"], own["problem"]) == (["n1"], "")


async def test_doctor_warns_while_nothing_is_closed_to_tenants(world: RoutingApiWorld) -> None:
    def open_networks() -> list[str]:
        issues = _nothing_closed(world.state)
        return [each.name for each in issues]

    findings = (await world.call("GET findings", by="default"))["items"]
    (found,) = (each for each in findings if each["code"] == "network_nothing_closed")
    assert "network set public --closed" in found["remedy"]
    await world.call("PATCH networks/public", {"closed": ["10.0.8.0/24"]}, by="default")
    assert open_networks() == []

    await world.call("PATCH networks/public", {"closed": []}, by="default")
    assert open_networks() == ["public"]
    await world.call("PATCH networks/app", {"router": None})
    await world.call("DELETE routers/edge")
    await world.call("POST routers", {"name": "own", "outside": "public"}, by="default")
    assert open_networks() == []


async def test_stopped_gateway_service_is_shown_with_its_remedy(world: RoutingApiWorld) -> None:
    world.join("n1", ovn=replace(OVN, gateway_service_fault="is not running"))

    problem = (await world.call("GET routers/edge"))["problem"]
    assert "novacron-ovn-gateway is not running" in problem
    assert "systemctl restart" in problem
    assert "n1" not in problem, "tenants see no nodes"
    findings = (await world.call("GET findings", by="default"))["items"]
    (found,) = (each for each in findings if "novacron-ovn-gateway" in each["detail"])
    assert (found["verdict"], found["subject"]) == ("warning", "node n1")
    assert "systemctl restart novacron-ovn-gateway" in found["remedy"]


@pytest.mark.parametrize("subnet", ["10.0.0.128/25", "192.0.2.0/25"])
async def test_subnets_at_one_router_do_not_overlap(world: RoutingApiWorld, subnet: str) -> None:
    await world.overlay("other", subnet=subnet)
    assert "overlaps" in (await world.faults("PATCH networks/other", {"router": "edge"}))["/router"]


async def test_router_gets_no_outside_network_that_overlaps(world: RoutingApiWorld) -> None:
    await world.call("POST routers", {"name": "inner"})
    await world.overlay("other", subnet=PUBLIC["subnet"], router="inner")
    assert "/outside" in await world.faults("PATCH routers/inner", {"outside": "public"})


async def test_floating_ip_lists_open_ports_and_outlives_its_vm(world: RoutingApiWorld) -> None:
    vm = await world.member("a")
    made = await floating_ip(world, vm="a")
    assert (made["address"], made["vm_address"], made["allowed"]) == (
        FIRST_FREE,
        "10.0.0.3",
        ["ping"],
    )
    assert (await world.call("GET vms/a/nics"))["items"][0]["floating_ip"] == FIRST_FREE

    world.state.remove(Vm, vm.id)
    await world.member("a")

    assert (await world.call(f"GET floating-ips/{FIRST_FREE}"))["vm"] is None


@pytest.mark.parametrize(
    ("networks", "remedy"),
    [
        (("app", "lan"), "novacron vm nic rm a lan"),
        (("island", "app"), "novacron vm nic rm a island"),
        (("island",), "novacron network set island --router NAME"),
        (("lan",), "novacron vm nic add"),
    ],
)
async def test_floating_ip_needs_the_default_route(
    world: RoutingApiWorld, networks: tuple[str, ...], remedy: str
) -> None:
    await world.bridged("lan")
    await world.overlay("island")
    await world.create("a", *networks)
    assert (
        remedy in (await world.faults("POST floating-ips", {"network": "public", "vm": "a"}))["/vm"]
    )


async def test_address_is_assigned_once_and_the_range_ends(world: RoutingApiWorld) -> None:
    for address in ("192.0.2.10", "192.0.2.20"):
        body = {"network": "public", "address": address}
        assert "/address" in await world.faults("POST floating-ips", body, by="blue")
    assert len({(await floating_ip(world))["address"] for _ in range(9)}) == 9
    faults = await world.faults("POST routers", {"name": "late", "outside": "public"})
    assert "no free address" in faults["/address"]


async def test_a_nodes_address_is_not_assigned(world: RoutingApiWorld) -> None:
    world.join("inside", addresses=(FIRST_FREE,))
    body = {"network": "public", "address": FIRST_FREE}
    assert "a node has it" in (await world.faults("POST floating-ips", body))["/address"]
    assert (await floating_ip(world))["address"] != FIRST_FREE


async def test_what_a_floating_ip_needs_cannot_go(world: RoutingApiWorld) -> None:
    await world.bridged("lan")
    await world.create("a", "app")
    await floating_ip(world, vm="a")
    for request, body in (
        (f"DELETE floating-ips/{FIRST_FREE}", None),
        ("DELETE vms/a/nics/app", None),
        ("POST vms/a/nics", {"network": "lan"}),
        ("PATCH networks/app", {"router": None}),
        ("PATCH routers/edge", {"outside": None}),
        ("DELETE routers/edge", None),
    ):
        assert FIRST_FREE in await world.conflict(request, body), request
    assert "192.0.2.10" in await world.conflict("DELETE networks/public", by="default")

    await world.call(f"PATCH floating-ips/{FIRST_FREE}", {"vm": None})
    await world.call("PATCH networks/app", {"router": None})
    await world.call(f"DELETE floating-ips/{FIRST_FREE}")
    await world.call("DELETE routers/edge")
    await world.call("DELETE networks/public", by="default")


async def test_floating_ip_has_a_vm_or_balancers_on_distinct_ports(world: RoutingApiWorld) -> None:
    await world.member("a", app="web")
    await floating_ip(world, vm="a")
    assert "/floating_ip" in await world.faults("POST load-balancers", BALANCER)
    await world.call(f"PATCH floating-ips/{FIRST_FREE}", {"vm": None})
    await world.call("POST load-balancers", BALANCER)

    assert "/port" in await world.faults("POST load-balancers", BALANCER | {"name": "again"})
    await world.call("POST load-balancers", BALANCER | {"name": "quic", "protocol": "udp"})
    assert "site" in await world.conflict(f"PATCH floating-ips/{FIRST_FREE}", {"vm": "a"})
    assert "has backends" in await world.conflict("PATCH networks/app", {"router": None})


async def test_balancer_needs_a_router_only_if_several_fit(world: RoutingApiWorld) -> None:
    await floating_ip(world)
    await world.call("POST routers", {"name": "other", "outside": "public"})
    assert "edge, other" in (await world.faults("POST load-balancers", BALANCER))["/router"]
    await world.call("POST load-balancers", BALANCER | {"router": "edge"})
    second = BALANCER | {"name": "second", "port": 80}
    assert "/router" in await world.faults("POST load-balancers", second | {"router": "other"})
    assert (await world.call("POST load-balancers", second))["router"] == "edge"


@pytest.mark.parametrize(
    ("protocol", "health", "serving"),
    [
        ("udp", (True, False), 1),
        ("udp", (False,), 1),
        ("udp", (False, False), 2),
        ("tcp", (True, False), 2),
    ],
)
async def test_only_udp_flows_are_moved_from_a_failing_backend(
    world: RoutingApiWorld, protocol: str, health: tuple[bool, ...], serving: int
) -> None:
    vm_ids = [(await world.member(name, app="web")).id for name in "ab"]
    await floating_ip(world)
    made = await world.call("POST load-balancers", BALANCER | {"protocol": protocol, "check_s": 5})
    world.state.put(ProtectedHosts(id=PROTECTED_HOSTS), world.state.revision)
    results = dict(zip(vm_ids, health, strict=False))
    world.apply(NoteBackendHealth(balancer_id=made["id"], target_port=443, health=results))

    rows = RowSet()
    for key, item in wiring_of(world.state).policy.items():
        if isinstance(item, LogicalRouter):
            add_router(rows, key, item)

    _, row = rows.rows[row_uuid(made["id"])]
    assert len(dict(row["vips"][1])[f"{FIRST_FREE}:443"].split(",")) == serving
    assert (("ct_flush", "true") in row["options"][1]) == (protocol == "udp")
    assert (row_uuid(f"{made['id']}/checked") in rows.rows) == (serving == 1)


async def test_balancer_shows_failing_and_blocked_backends(world: RoutingApiWorld) -> None:
    await world.group("web", "tcp:443")
    good, bad = await world.member("good", "web", app="web"), await world.member("bad", app="web")
    await world.member("new", "web", app="web")
    await world.member("other", "web", app="db")
    await world.call(
        "POST vms",
        new_vm("off", power="stopped", nics=[{"network": "app"}]) | {"labels": {"app": "web"}},
    )
    await floating_ip(world)
    made = await world.call("POST load-balancers", BALANCER | {"check_s": 5})
    health = {good.id: True, bad.id: False}
    world.apply(NoteBackendHealth(balancer_id=made["id"], target_port=443, health=health))

    async def backends() -> dict[str, tuple[str, bool]]:
        shown = (await world.call("GET load-balancers/site"))["backends"]
        return {backend["vm_name"]: (backend["state"], backend["blocked"]) for backend in shown}

    assert (await backends())["good"] == ("unknown", False), "OVN's databases are not served"
    service = OvnService(state=OvnState.SERVING, replica="r1", since=BORN)
    world.state.put(replace(world.state.cluster(), ovn=service), world.state.revision)
    assert await backends() == {
        "good": ("healthy", False),
        "bad": ("failing", True),
        "new": ("unknown", False),
        "off": ("not_running", True),
    }


@pytest.mark.parametrize(
    ("rules", "allowed", "sources"),
    [
        (("tcp:443@10.9.0.0/16", "tcp"), ["tcp:443@10.9.0.0/16", "tcp"], ["0.0.0.0/0"]),
        (("any@10.0.0.0/8", "udp:443"), ["any@10.0.0.0/8", "udp:443"], ["10.0.0.0/8"]),
        (("tcp:443@2001:db8::/32", "tcp:443@web"), [], []),
        # Only a load balancer keeps the address of a client behind its router.
        (("tcp:443@10.0.0.0/28",), [], ["10.0.0.0/28"]),
    ],
)
async def test_only_rules_that_can_match_a_client_open_a_port(
    world: RoutingApiWorld, rules: tuple[str, ...], allowed: list[str], sources: list[str]
) -> None:
    await world.group("web", *rules)
    await world.member("a", "web", app="web")
    await floating_ip(world)

    (backend,) = (await world.call("POST load-balancers", BALANCER))["backends"]

    assert (backend["sources"], backend["blocked"]) == (sources, not sources)
    assert (await floating_ip(world, vm="a"))["allowed"] == allowed


async def test_selector_without_a_match_gets_the_nearest_label(world: RoutingApiWorld) -> None:
    await world.member("a", app="www")
    await floating_ip(world)
    assert "/selector" in await world.faults("POST load-balancers", BALANCER | {"selector": {}})
    (warning,) = (await world.call("POST load-balancers", BALANCER))["warnings"]
    assert warning.endswith("has the labels app=web: did you mean app=www?")


async def test_balancer_has_a_limit_of_backends(world: RoutingApiWorld) -> None:
    vm = await world.member("a", app="web")
    await floating_ip(world)
    await world.call("POST load-balancers", BALANCER)
    for number in range(BACKENDS_MAX):
        world.state.put(replace(vm, id=f"{vm.id}{number:02}", name=f"b{number}"), 1)

    shown = await world.call("GET load-balancers/site")

    assert [backend["state"] for backend in shown["backends"]][-2:] == ["unchecked", "over_limit"]
    second = BALANCER | {"name": "second", "port": 80}
    assert "matches 65 VMs" in (await world.faults("POST load-balancers", second))["/selector"]


async def vm_group(world: RoutingApiWorld, name: str, network: str = "app", **fields: Any) -> None:
    spec = new_vm(name, nics=[{"network": network}])["spec"]
    by = fields.pop("by", "red")
    await world.call("POST templates", {"name": name, "spec": spec}, by=by)
    await world.call("POST vm-groups", {"name": name, "template": name, **fields}, by=by)


async def test_balancer_has_either_labels_or_a_vm_group(world: RoutingApiWorld) -> None:
    await floating_ip(world)
    await vm_group(world, "web", scaling={"max": BACKENDS_MAX + 1})
    for body in ({"selector": None}, {"vm_group": "web"}):
        assert "either" in (await world.faults("POST load-balancers", BALANCER | body))["/selector"]
    await world.call("POST load-balancers", BALANCER)
    both = {"selector": {"app": "db"}, "vm_group": "web"}
    assert "/selector" in await world.faults("PATCH load-balancers/site", both)

    shown = await world.call("PATCH load-balancers/site", {"vm_group": "web"})

    assert (shown["vm_group"], shown["selector"]) == ("web", {})
    assert shown["warnings"] == [
        "'web' can have 65 members, but only the oldest 64 get connections"
    ]
    assert "site" in await world.conflict("DELETE vm-groups/web")
    shown = await world.call("PATCH load-balancers/site", {"selector": {"app": "db"}})
    assert (shown["vm_group"], shown["selector"]) == (None, {"app": "db"})


async def test_balancer_refuses_a_vm_group_that_it_cannot_serve(world: RoutingApiWorld) -> None:
    await floating_ip(world)
    await world.overlay("island")
    await world.bridged("lan")
    await vm_group(world, "routed")
    await vm_group(world, "unrouted", "island")
    await vm_group(world, "bridged", "lan")
    await vm_group(world, "foreign", "lan", by="blue")
    groups = {stored.record.name: stored.record for stored in world.state.all_of(VmGroup)}
    world.state.put(replace(groups["routed"], deleting=True), world.state.revision)
    for name, message in (
        ("routed", "is being deleted"),
        ("unrouted", "novacron network set island --router edge"),
        ("bridged", "a NIC in an overlay network"),
        (groups["foreign"].id, "there is no VM group"),
    ):
        body = BALANCER | {"selector": None, "vm_group": name}
        assert message in (await world.faults("POST load-balancers", body))["/vm_group"]


NEW = {
    "security_groups": {"name": "new"},
    "routers": {"name": "new"},
    "floating_ips": {"network": "public"},
    "load_balancers": BALANCER,
}


@pytest.mark.parametrize("measure", NEW)
async def test_quota_limits_each_kind(world: RoutingApiWorld, measure: str) -> None:
    await floating_ip(world)
    used = (await world.call("GET tenants/red"))["usage"][measure]
    assert used == (measure in ("routers", "floating_ips"))
    request = f"POST {measure.replace('_', '-')}"

    await world.call("PATCH tenants/red", {"quota": {measure: used}}, by="default")
    assert "would exceed its quota" in await world.conflict(request, NEW[measure])
    await world.call("PATCH tenants/red", {"quota": {measure: used + 1}}, by="default")
    await world.call(request, NEW[measure])


async def test_everything_new_waits_for_the_upgrade() -> None:
    world = RoutingApiWorld()
    world.as_release_0_6()
    await world.overlay()
    await world.create("a", "app")
    world.sent.clear()
    for request, body in (
        *((f"POST {measure.replace('_', '-')}", body) for measure, body in NEW.items()),
        ("PATCH security-groups/default", {"add": ["ping"]}),
        ("PATCH networks/app", {"router": "edge"}),
        ("PATCH networks/app", {"dns": ["9.9.9.9"]}),
        ("POST networks", {"name": "x", "overlay": True, "router": "edge"}),
        ("PATCH vms/a/nics/app", {"groups": ["default"]}),
        ("POST vms/a/nics", {"network": "app", "groups": ["default"]}),
        ("POST vms", new_vm("b", nics=[{"network": "app", "groups": ["default"]}])),
        ("POST templates", {"name": "t", "spec": {"nics": [{"network": "app", "groups": ["g"]}]}}),
    ):
        assert (await world.call(request, body, status=409))["code"] == "upgrade_unfinished"
    for request, body in (
        ("POST networks", {"name": "public", "uplink": "wan", **PUBLIC}),
        ("PATCH tenants/red", {"quota": {"routers": 1}}),
    ):
        assert "after the upgrade" in await world.conflict(request, body, by="default")
    assert world.sent <= {"ReadBarrier"}, "a leader of 0.6 would drop the new fields"
    assert not (await world.call("GET security-groups"))["items"]

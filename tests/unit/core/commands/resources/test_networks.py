"""Tests networks: refused definitions, allocation of addresses, and that each is unique."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from shared.model import Vm
from shared.parts.adoption import Adoption
from shared.parts.attachments import BridgeFacts, UsedSubnet
from tests.worlds.api.world import World, new_vm

LAN = {"name": "office", "bridge": "br0", "subnet": "10.0.4.0/29", "gateway": "10.0.4.1"}


@pytest.fixture
def world() -> World:
    world = World()
    world.join("n1", bridges=(BridgeFacts(name="br0"),))
    return world


async def post(world: World, path: str, body: dict[str, Any]) -> Any:
    async with world.client() as client:
        return await client.post(f"/api/v1/{path}", json=body)


async def faults(world: World, path: str, body: dict[str, Any]) -> set[tuple[str, str]]:
    answer = await post(world, path, body)
    assert answer.status_code == 422, answer.text
    return {(error["pointer"], error["code"]) for error in answer.json()["errors"]}


def nics(*given: dict[str, Any]) -> dict[str, Any]:
    return {"nics": [{"network": "office", **each} for each in given]}


def vm_named(world: World, name: str) -> Vm:
    vm_id = world.state.vm_id_by_name("default", name)
    assert vm_id is not None
    return world.state.vms[vm_id].record


async def test_a_network_says_what_it_gives_out_and_who_has_it(world: World) -> None:
    world.join("n2")
    made = (await post(world, "networks", LAN)).json()
    assert (made["first"], made["last"]) == ("10.0.4.2", "10.0.4.6")
    assert (made["nodes"], made["vms"], made["guarded"]) == (["n1"], 0, True)


async def test_no_network_takes_the_name_of_one_that_vms_use_on_their_nodes(world: World) -> None:
    assert (await post(world, "vms", new_vm("a", nics=[{"network": "lan"}]))).status_code == 202
    assert await faults(world, "networks", {"name": "lan", "nat": True}) == {("/name", "in_use")}
    assert (await post(world, "networks", {"name": "other", "nat": True})).status_code == 201


async def test_networks_behind_the_nodes_keep_out_of_each_others_way(world: World) -> None:
    first = (await post(world, "networks", {"name": "a", "nat": True})).json()
    second = (await post(world, "networks", {"name": "b", "nat": True})).json()
    assert (first["subnet"], second["subnet"]) == ("192.168.150.0/24", "192.168.151.0/24")
    same = {"name": "c", "nat": True, "subnet": "192.168.0.0/16"}
    assert await faults(world, "networks", same) == {("/subnet", "duplicate")}
    newer = {"name": "c", "nat": True, "subnet": "fd00::/64"}
    assert await faults(world, "networks", newer) == {("/subnet", "not_allowed")}


async def test_a_network_behind_the_nodes_keeps_out_of_what_they_use(world: World) -> None:
    there = (
        UsedSubnet(subnet="192.168.122.0/24", user="libvirt's network 'default'", active=False),
        UsedSubnet(subnet="192.168.150.0/23", user="eth0"),
        UsedSubnet(subnet="10.0.0.0/8", user="eth0", routed=True),
    )
    world.join("n2", subnets=there)
    world.join("n3", subnets=there)
    wanted = {"name": "a", "nat": True, "subnet": "192.168.122.0/25"}
    answer = await post(world, "networks", wanted)
    assert answer.json()["errors"] == [
        {
            "pointer": "/subnet",
            "code": "duplicate",
            "message": "overlaps with 192.168.122.0/24, which node n2 and 1 more already uses "
            "(libvirt's network 'default')",
        }
    ]
    assert (await post(world, "networks", {"name": "a", "nat": True})).json()["subnet"] == (
        "192.168.152.0/24"
    )
    for subnet, status in (("10.0.0.0/8", 422), ("10.77.5.0/24", 201)):
        body = {"name": "b", "nat": True, "subnet": subnet}
        assert (await post(world, "networks", body)).status_code == status


async def test_address_of_an_adopted_guest_is_not_allocated_again(world: World) -> None:
    await post(world, "networks", LAN)
    await post(world, "vms", new_vm("old", nics=[{"network": "office"}]))
    old = vm_named(world, "old")
    ports = tuple(replace(port, address=None) for port in old.ports)
    status = replace(old.status, addresses=("10.0.4.2",))
    adopted = replace(old, ports=ports, status=status, adoption=Adoption())
    world.state.put(adopted, world.state.revision + 1)
    await post(world, "vms", new_vm("new", nics=[{"network": "office"}]))
    assert [port.address for port in vm_named(world, "new").ports] == ["10.0.4.3/29"]


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ({"subnet": "10.0.4.1/29"}, {("/subnet", "bad_format")}),
        ({"subnet": "10.0.4.0/31"}, {("/subnet", "too_small")}),
        ({"gateway": "10.0.5.1"}, {("/gateway", "not_allowed")}),
        ({"first": "10.0.4.5", "last": "10.0.4.3"}, {("/last", "too_small")}),
        ({"subnet": "10.0.0.0/8"}, set()),
        ({"bridge": None, "nat": False, "vlan": 7}, {("/vlan", "not_allowed")}),
        ({"nat": True}, {("/bridge", "not_allowed")}),
        ({"subnet": None}, {("/gateway", "not_allowed")}),
        ({"dns": ["10.0.4.0/24"]}, {("/dns/0", "bad_format")}),
        ({"name": f"network-{'0' * 26}"}, {("/name", "bad_format")}),
    ],
)
async def test_invalid_network_is_refused_with_its_wrong_fields(
    world: World, body: dict[str, Any], expected: set[tuple[str, str]]
) -> None:
    if expected:
        assert await faults(world, "networks", LAN | body) == expected
        assert not world.state.networks
    else:
        assert (await post(world, "networks", LAN | body)).status_code == 201


async def test_subnets_of_one_bridge_do_not_overlap(world: World) -> None:
    await post(world, "networks", LAN)
    other = LAN | {"name": "other", "subnet": "10.0.4.0/24"}
    assert await faults(world, "networks", other) == {("/subnet", "duplicate")}
    assert (await post(world, "networks", other | {"vlan": 7})).status_code == 201


async def test_vms_get_addresses_of_their_own_until_none_is_left(world: World) -> None:
    await post(world, "networks", LAN)
    asked = await post(world, "vms", new_vm("a", **nics({"address": "10.0.4.3"})))
    assert asked.status_code == 202
    await post(world, "vms", new_vm("b", **nics({}, {})))
    given = [port.address for port in vm_named(world, "b").ports]
    assert given == ["10.0.4.2/29", "10.0.4.4/29"]
    assert vm_named(world, "b").ports[0].gateway == "10.0.4.1"
    taken = new_vm("c", **nics({"address": "10.0.4.2"}, {"address": "10.0.4.1"}))
    assert await faults(world, "vms", taken) == {
        ("/spec/nics/0/address", "duplicate"),
        ("/spec/nics/1/address", "not_allowed"),
    }
    assert await faults(world, "vms", new_vm("c", **nics({}, {}, {}))) == {
        ("/spec/nics/2", "no_address")
    }
    async with world.client() as client:
        seen = (await client.get("/api/v1/vms/b")).json()
        assert seen["status"]["addresses"] == ["10.0.4.2", "10.0.4.4"]
        found = [(nic["network"], nic["address"]) for nic in seen["status"]["nics"]]
        assert found == [("office", "10.0.4.2"), ("office", "10.0.4.4")]
        await client.delete("/api/v1/vms/b")
    assert (await post(world, "vms", new_vm("c", **nics({}, {}, {})))).status_code == 202


async def test_creating_a_vm_with_the_mac_address_of_another_is_refused(world: World) -> None:
    mac = {"mac": "52:54:00:00:00:01"}
    lan = {"network": "lan"}
    assert (await post(world, "vms", new_vm("a", nics=[lan | mac]))).status_code == 202
    twice = new_vm("b", nics=[lan | mac])
    assert await faults(world, "vms", twice) == {("/spec/nics/0/mac", "duplicate")}


async def test_a_network_that_is_used_stays(world: World) -> None:
    await post(world, "networks", LAN)
    await post(world, "vms", new_vm("a", **nics({})))
    async with world.client() as client:
        refused = await client.delete("/api/v1/networks/office")
        assert (refused.status_code, refused.json()["code"]) == (409, "state_conflict")
        assert "VM a" in refused.json()["detail"]
        await client.delete("/api/v1/vms/a")
        assert (await client.delete("/api/v1/networks/office")).status_code == 200
        assert (await client.get("/api/v1/networks/office")).status_code == 404


async def test_a_vm_goes_only_where_its_network_is(world: World) -> None:
    world.join("n2")
    await post(world, "networks", LAN)
    async with world.client() as client:
        plan = (await client.post("/api/v1/placement-plans", json=new_vm(**nics({})))).json()
    reasons = {each["node_name"]: each["reasons"] for each in plan["candidates"]}
    assert plan["node_name"] == "n1"
    assert [reason["message"] for reason in reasons["n2"]] == ["the node has no bridge br0"]


async def test_a_network_behind_the_node_needs_no_bridge(world: World) -> None:
    made = (await post(world, "networks", {"name": "nat", "nat": True})).json()
    assert (made["subnet"], made["gateway"]) == ("192.168.150.0/24", "192.168.150.1")
    body = new_vm("a", nics=[{"network": "nat"}])
    assert (await post(world, "vms", body)).status_code == 202
    (port,) = vm_named(world, "a").ports
    assert (port.address, port.bridge) == ("192.168.150.2/24", "")
    assert port.nat is not None


async def test_a_network_that_no_node_has_is_told_with_what_to_do(world: World) -> None:
    await post(world, "networks", {"name": "office"})

    answer = await post(world, "vms", new_vm("a", **nics({})))

    (fault,) = answer.json()["errors"]
    assert "set its bridge in the agents' configuration" in fault["message"]

"""Tests which virtual IPs a NIC may have, and how long they are reserved, through the API."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from controlplane.commands.upgrade import TOPOLOGY_LEVEL
from controlplane.commands.vm.recovered_nics import NicRecovery
from controlplane.services.spec.replaced_nics import with_inherited_groups
from controlplane.services.spec.vm_copies import copied_spec
from shared.derived.quotas import amounts_of
from shared.model import NicSpec
from shared.records.networks import Network
from tests.worlds.api.world import SYSTEM, new_vm
from tests.worlds.features.routing_api_world import RoutingApiWorld

VIP = "10.0.4.150"
RANGE = {"subnet": "10.0.4.0/24", "first": "10.0.4.148", "last": "10.0.4.160"}


@pytest.fixture
async def world() -> RoutingApiWorld:
    """The tenant red has the VMs ``a`` and ``b``, with 10.0.4.148 and 10.0.4.149."""
    world = RoutingApiWorld()
    await world.bridged("prod", gateway="10.0.4.160", **RANGE)
    for name in "ab":
        await world.create(name, "prod")
    return world


def wanting(*addresses: str) -> dict[str, tuple[str, ...]]:
    return {"virtual_ips": addresses}


async def test_address_belongs_to_one_tenant_until_its_last_nic_gives_it_up(world) -> None:
    for name in "ab":
        await world.call(f"PATCH vms/{name}/nics/prod", wanting(VIP))
    assert (await world.create("c", "prod", by="blue")).ports[0].address == "10.0.4.151/24"
    assert (await world.call("GET vms/a/nics"))["items"][0]["virtual_ips"] == [VIP]
    assert copied_spec(world.vm("a"), (), keep_addresses=True).nics[0].virtual_ips == ()
    nic = {"network": "prod", **wanting(VIP)}
    for request, body in (("POST vms", new_vm("d", nics=[nic])), ("POST vms/c/nics", nic)):
        assert "of another tenant" in await world.conflict(request, body, by="blue")
    faults = await world.faults("POST vms/c/nics", nic | {"address": VIP}, by="blue")
    assert [*faults] == ["/address", "/virtual_ips/0"]

    for giving_up in (("PATCH vms/a/nics/prod", wanting()), ("DELETE vms/b/nics/prod",)):
        refusal = await world.conflict("PATCH vms/c/nics/prod", wanting(VIP), by="blue")
        assert refusal == f"{VIP} is a virtual IP of another tenant: choose a free one"
        await world.call(*giving_up)
    await world.call("PATCH vms/c/nics/prod", wanting(VIP), by="blue")


async def test_addresses_in_use_are_one_conflict_that_names_no_other_tenant(world) -> None:
    await world.create("secret", "prod", by="blue")
    refusal = await world.conflict(
        "PATCH vms/a/nics/prod", wanting("10.0.4.148", "10.0.4.149", VIP)
    )
    assert [part.split(":")[0] for part in refusal.split("; ")] == [
        "10.0.4.148 is this VM's own address",
        "10.0.4.149 is the address of 'b'",
        f"{VIP} is the address of another VM",
    ]


async def test_all_bad_addresses_are_refused_at_once(world) -> None:
    cases = (
        ("10.0.4.150/24", "without a prefix length"),
        ("10.0.4.147", "from 10.0.4.148 to 10.0.4.160"),
        ("10.0.4.161", "not in the range"),
        ("10.0.4.160", "is the gateway"),
        ("2001:db8::1", "not in the range"),
        ("2001:DB8:0::1", "written as 2001:db8::1"),
        ("10.0.4.149", "address of 'b'"),
        ("10.0.4.149", "listed twice"),
    )
    faults = await world.faults("PATCH vms/a/nics/prod", wanting(*(text for text, _ in cases)))
    for index, (_, words) in enumerate(cases):
        assert words in faults[f"/virtual_ips/{index}"]
    nine = [f"10.0.4.{number}" for number in range(150, 159)]
    assert [*await world.faults("PATCH vms/a/nics/prod", wanting(*nine))] == ["/virtual_ips"]
    await world.call("PATCH vms/a/nics/prod", wanting(*nine[:8]))


async def test_only_bridged_networks_with_a_subnet_have_virtual_ips(world) -> None:
    await world.overlay()
    await world.bridged("plain")
    await world.call("POST networks", {"name": "inner", "nat": True}, by="default")
    await world.create("c", "app", "plain", "inner")
    for network, words in (("app", "on a bridge"), ("inner", "on a bridge"), ("plain", "already")):
        faults = await world.faults(f"PATCH vms/c/nics/{network}", wanting(VIP))
        assert words in faults["/virtual_ips"]


async def test_new_nic_does_not_get_its_virtual_ip_as_its_own_address(world) -> None:
    await world.call("POST vms/a/nics", {"network": "prod", **wanting(VIP)})
    port = world.vm("a").ports[1]
    assert (port.address, port.virtual_ips) == ("10.0.4.151/24", (VIP,))


async def test_virtual_ips_count_as_addresses_in_the_quota(world) -> None:
    await world.call("PATCH tenants/red", {"quota": {"addresses": 3}}, by="default")
    await world.call("PATCH vms/a/nics/prod", wanting(VIP))
    assert "addresses" in await world.conflict("PATCH vms/b/nics/prod", wanting("10.0.4.151"))
    vm = world.vm("a")
    leaving = replace(vm.ports[0], virtual_ips=(), leaving_ips=(VIP,))
    assert amounts_of(replace(vm, ports=(leaving,))) == amounts_of(vm)


async def test_network_that_is_not_shared_reveals_and_reserves_nothing(world) -> None:
    await world.call("PATCH vms/a/nics/prod", wanting(VIP, "10.0.4.151"))
    await world.call("PUT shares/network/prod", {"tenants": ["blue"]}, by="default")
    answers = []
    for name in ("prod", "none"):
        nic = {"network": name, **wanting("10.0.4.149", "10.9.9.9")}
        answers.append(str(await world.faults("POST vms/b/nics", nic)).replace(name, ""))
    assert "10.0.4" not in answers[0]
    assert all("has no subnet" in answer for answer in answers)
    assert "no longer shared" in str(await world.faults("PATCH vms/b/nics/prod", wanting(VIP)))
    await world.call("PATCH vms/a/nics/prod", wanting(VIP))


async def test_address_of_a_released_guest_is_only_for_a_tenant_that_still_has_it(world) -> None:
    await world.call("PATCH vms/a/nics/prod", wanting(VIP))
    network = replace(world.state.named(Network, "prod"), kept=(VIP, "10.0.4.151"))
    world.state.put(network, world.state.revision)
    assert "released" in await world.conflict("PATCH vms/b/nics/prod", wanting("10.0.4.151"))
    await world.call("PATCH vms/b/nics/prod", wanting(VIP))


@pytest.mark.parametrize("prevails", [False, True], ids=["recovered", "running"])
async def test_restored_guest_with_the_address_is_an_obstacle_or_loses_it(world, prevails) -> None:
    await world.call("PATCH vms/a/nics/prod", wanting(VIP))
    world.run((await world.create("old", "prod", power="running")).id, world.node_id)
    await world.call("PATCH vms/old/nics/prod", wanting(VIP))
    late, obstacles = await world.create("late", "prod", by="blue"), []
    port = replace(late.ports[0], virtual_ips=(VIP,))

    def decide(transaction) -> None:
        recovery = NicRecovery(transaction, SYSTEM, obstacles, [])
        assert recovery.with_virtual_ips(late, port, prevails=prevails) == port

    world.apply(SimpleNamespace(decide=decide))

    assert bool(obstacles) is bool(world.vm("old").ports[0].virtual_ips) is not prevails


def test_nic_inherits_the_virtual_ips_of_a_template_only_in_the_same_network() -> None:
    template = (NicSpec(network="prod", virtual_ips=(VIP,)),)
    for network, own, expected in (("prod", (), (VIP,)), ("prod", ("a",), ("a",)), ("b", (), ())):
        (nic,) = with_inherited_groups((NicSpec(network=network, virtual_ips=own),), template)
        assert nic.virtual_ips == expected


async def test_new_fields_and_protocols_wait_for_the_upgrade(world) -> None:
    await world.group("web")
    world.state.put(
        replace(world.state.cluster(), schema_level=TOPOLOGY_LEVEL), world.state.revision
    )
    for request, body in (
        ("PATCH vms/a/nics/prod", wanting(VIP)),
        ("POST vms/a/nics", {"network": "prod", **wanting(VIP)}),
        ("POST vms", new_vm("c", nics=[{"network": "prod", **wanting(VIP)}])),
        ("POST security-groups", {"name": "lb", "allow": ["vrrp"]}),
        ("PATCH security-groups/web", {"add_out": ["esp"]}),
    ):
        assert (await world.call(request, body, status=409))["code"] == "upgrade_unfinished"


async def test_groups_take_vrrp_and_esp_and_suggest_a_rule_for_gre(world) -> None:
    assert (await world.group("lb", "vrrp@10.0.4.0/24", "esp"))["allow"][0] == "vrrp@10.0.4.0/24"
    body = {"name": "bad", "allow": ["gre", "gre@192.0.2.7", "vrrp:112"]}
    faults = await world.faults("POST security-groups", body)
    assert [text.split()[-1] for text in faults.values()] == ["any@PEER", "any@192.0.2.7", "do"]

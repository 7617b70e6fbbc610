"""Tests overlay networks over the API: who has them, what a name means, and their addresses."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.api import stream
from controlplane.commands.network import vm_allocation
from controlplane.commands.node.nodes import ReportInventory
from controlplane.commands.resources import tunnel_keys
from controlplane.commands.resources.ovn_networks import CreateOvnNetwork
from controlplane.commands.resources.shares import SetShare
from controlplane.commands.resources.tunnel_keys import TUNNEL_KEY_MAX, tunnel_key
from controlplane.commands.transaction import Transaction
from controlplane.commands.vm.nics import AddNic
from shared.errors import StateConflict, UpgradeUnfinished, ValidationFailed
from shared.model import NicSpec
from shared.parts.attachments import UsedSubnet
from shared.records.identity import WHOLE_CLUSTER, Role
from tests.worlds.api.object_frames import leave, objects
from tests.worlds.api.stream_reader import Reader
from tests.worlds.api.tenant_world import OVN, key_id_of, make_user, token_of
from tests.worlds.api.world import SYSTEM, inventory, new_vm
from tests.worlds.features.ovn_api_world import OvnApiWorld

APP = {"name": "app", "overlay": True}


@pytest.fixture
def world() -> OvnApiWorld:
    return OvnApiWorld()


def lose_ovn(world: OvnApiWorld) -> None:
    report = ReportInventory(node_id=world.node_id, inventory=inventory(), foreign_domains=())
    world.apply(report)


async def test_operator_creates_a_network_with_defaults(world: OvnApiWorld) -> None:
    world.join("n2", ovn=replace(OVN, mtu=8942))
    world.join("n3")
    made = await world.call("POST networks", APP, status=201)

    assert (made["overlay"], made["tenant"], made["mtu"]) == (True, world.tenants["red"], 1442)
    assert (made["subnet"], made["gateway"]) == ("10.200.0.0/24", "10.200.0.1")
    assert (made["first"], made["last"], made["nodes"]) == ("10.200.0.3", "10.200.0.254", [])
    assert list(world.state.ovn_network_ids()) == [made["id"]]
    assert (await world.call("POST networks", APP, by="default"))["nodes"] == ["n1", "n2"]


async def test_tenants_have_the_same_names_and_addresses(world: OvnApiWorld) -> None:
    ports = []
    for tenant in world.tenants:
        network = await world.overlay(by=tenant)
        (port,) = (await world.create("web", "app", by=tenant)).ports
        assert (port.network, port.network_key) == ("app", network.id)
        assert (await world.call("GET networks/app", by=tenant))["vms"] == 1
        ports.append(port)

    assert {port.address for port in ports} == {"10.200.0.3/24"}
    assert len({port.ovn.port for port in ports if port.ovn}) == world.state.ovn_nic_count() == 3


async def test_network_of_the_default_tenant_is_not_for_all(world: OvnApiWorld) -> None:
    network = await world.overlay(by="default")

    assert (await world.call("GET networks"))["items"] == []
    for name in ("app", network.id):
        await world.call(f"GET networks/{name}", status=404)
        await world.call(f"DELETE networks/{name}", status=404)
        faults = await world.faults("POST vms", new_vm(nics=[{"network": name}]))
        assert faults["/spec/nics/0/network"].startswith("there is no network")


@pytest.mark.parametrize("is_archived", [False, True])
async def test_history_of_a_network_is_its_tenants_also_for_the_default_one(
    world: OvnApiWorld, is_archived: bool
) -> None:
    world.tokens["ada"] = token_of(world, make_user(world, "ada", {"default": Role.TENANT_ADMIN}))
    await world.overlay("ours", by="ada")
    await world.overlay("theirs", by="red")
    await world.bridged("office")
    if is_archived:
        await world.trim_history()

    for path in ("events", "audit-records"):
        entries = (await world.call(f"GET {path}", by="ada"))["items"]
        names = [each["object_name"] for each in entries if each["object_kind"] == "network"]
        assert names == ["ours"]


async def test_overlay_network_cannot_be_shared(world: OvnApiWorld) -> None:
    network = await world.overlay(by="default")

    await world.call("PUT shares/network/app", {"tenants": ["red"]}, by="default", status=409)
    with pytest.raises(StateConflict, match="private to its tenant"):
        world.apply(SetShare(kind="network", object_id=network.id, tenants=(), by=SYSTEM))


async def test_operator_neither_creates_nor_deletes_networks_of_the_cell(
    world: OvnApiWorld,
) -> None:
    office = await world.bridged("office")
    await world.bridged("secret", only="blue")

    for kind in ({"nat": True}, {"bridge": "br0"}, {}):
        await world.call("POST networks", {"name": "new", **kind}, status=403)
    for name in ("office", office):
        await world.call(f"DELETE networks/{name}", status=403)
    await world.call("DELETE networks/secret", status=404)
    await world.call("DELETE networks/office", by="default")


@pytest.mark.parametrize(("scope", "of_cell"), [("networks", 201), ("tenant-networks", 403)])
async def test_key_with_one_permission_has_its_networks(
    world: OvnApiWorld, scope: str, of_cell: int
) -> None:
    token = world.tokens["ci"] = token_of(
        world, make_user(world, "ci", {WHOLE_CLUSTER: Role.OPERATOR})
    )
    key = world.state.api_keys[key_id_of(token)].record
    world.state.put(replace(key, scopes=(f"{scope}:write",)), world.state.revision)

    await world.call("POST networks", {"name": "out", "nat": True}, by="ci", status=of_cell)
    await world.call("POST networks", APP, by="ci")
    await world.call("DELETE networks/app", by="ci")


async def test_name_that_means_a_network_to_the_tenant_is_refused(world: OvnApiWorld) -> None:
    await world.overlay()
    await world.bridged("office")
    await world.bridged("former")
    await world.create("web", "former")
    await world.call("PUT shares/network/former", {"tenants": ["blue"]}, by="default")

    for name in ("app", "office", "lan", "former"):
        refused = await world.call("POST networks", APP | {"name": name}, status=409)
        assert refused["code"] == "name_taken"


async def test_own_network_wins_over_a_later_or_hidden_one_of_the_cell(world: OvnApiWorld) -> None:
    await world.bridged("db", only="blue")
    db, app = await world.overlay("db"), await world.overlay("app")
    await world.create("old", "app")
    await world.call("POST networks", {"name": "app", "nat": True}, by="default")
    await world.call("PUT shares/network/db", {"tenants": None}, by="default")

    ours = await world.create("new", "app", "db")
    theirs = await world.create("new", "app", "db", by="blue")
    assert [port.network_key for port in ours.ports] == [app.id, db.id]
    assert [port.ovn for port in theirs.ports] == [None, None]
    assert (await world.call("GET networks/app"))["id"] == app.id
    assert (await world.call("GET networks/app", by="default"))["vms"] == 1


async def test_default_subnet_avoids_what_the_tenants_vms_can_meet(world: OvnApiWorld) -> None:
    await world.bridged("office", subnet="10.200.0.0/23")
    await world.bridged("secret", only="blue", subnet="10.200.4.0/24")
    await world.overlay("small", subnet="10.200.2.128/25")
    routed = UsedSubnet(subnet="10.0.0.0/8", user="eth0", routed=True)
    world.join("n2", subnets=(routed, UsedSubnet(subnet="10.200.3.0/24", user="br0")))

    assert (await world.overlay("a")).subnet == "10.200.4.0/24"
    await world.bridged("all", subnet="10.0.0.0/8", bridge="br1")
    assert (await world.overlay("b")).subnet == "172.28.0.0/24"
    await world.bridged("rest", subnet="172.16.0.0/12", bridge="br1")
    assert "is required" in (await world.faults("POST networks", APP))["/subnet"]


@pytest.mark.parametrize(
    ("subnet", "words"),
    [
        ("10.0.0.0/16", "from /17 to /29"),
        ("10.0.0.0/30", "from /17 to /29"),
        ("10.0.0.5/24", "host bits"),
        ("fd00::/64", "IPv4"),
        ("127.0.0.0/24", "loopback"),
        ("169.254.7.0/24", "link-local"),
        ("224.0.1.0/24", "multicast"),
        ("0.0.0.0/24", "unspecified"),
        ("255.255.255.0/24", "reserved"),
    ],
)
async def test_unusable_subnet_is_refused(world: OvnApiWorld, subnet: str, words: str) -> None:
    assert words in (await world.faults("POST networks", APP | {"subnet": subnet}))["/subnet"]


async def test_bad_network_has_all_its_faults_at_once(world: OvnApiWorld) -> None:
    wrong: dict[str, Any] = {"nat": True, "bridge": "br0", "gateway": "10.0.0.9", "mtu": 1500}
    faults = await world.faults("POST networks", APP | wrong | {"dns": ["fd00::1"]})

    assert faults.keys() == {"/nat", "/bridge", "/gateway", "/mtu", "/dns/0"}
    nat = {"name": "out", "nat": True, "mtu": 1400}
    assert await world.faults("POST networks", nat, by="default") == {"/mtu": "requires overlay"}


async def test_lower_mtu_reaches_the_ports(world: OvnApiWorld) -> None:
    await world.overlay(mtu=1300)
    (port,) = (await world.create("web", "app")).ports

    assert port.ovn is not None
    assert port.ovn.mtu == 1300


async def test_first_two_addresses_are_for_no_vm(world: OvnApiWorld) -> None:
    await world.overlay(subnet="10.0.0.0/29")
    nics = [{"network": "app", "address": f"10.0.0.{host}"} for host in (1, 2, 3, 3, 7)]
    faults = await world.faults("POST vms", new_vm(nics=nics))

    assert faults.keys() == {f"/spec/nics/{index}/address" for index in (0, 1, 3, 4)}
    full = await world.create("web", *["app"] * 4)
    assert [port.address for port in full.ports] == [f"10.0.0.{host}/29" for host in (3, 4, 5, 6)]


async def test_vm_cannot_be_in_overlapping_networks(world: OvnApiWorld) -> None:
    await world.overlay("a", subnet="10.0.0.0/24")
    await world.overlay("b", subnet="10.0.0.0/17")
    await world.bridged("office", subnet="10.0.0.0/25")

    for names in (("a", "b"), ("a", "office"), ("office", "a")):
        faults = await world.faults("POST vms", new_vm(nics=[{"network": n} for n in names]))
        assert "overlaps" in faults["/spec/nics/1/network"]


async def test_only_a_vm_without_other_nics_has_a_gateway_there(world: OvnApiWorld) -> None:
    await world.overlay("a")
    await world.overlay("b")

    alone, beside = await world.create("x", "b", "a"), await world.create("y", "a", "lan")
    assert [port.gateway for port in alone.ports] == ["10.200.1.1", None]
    assert [port.gateway for port in beside.ports] == [None, None]


async def test_answer_says_how_to_install_ovn(world: OvnApiWorld) -> None:
    await world.overlay("old")
    lose_ovn(world)

    assert "agent_ovn: true" in (await world.call("POST networks", APP, status=409))["detail"]
    faults = await world.faults("POST vms", new_vm(nics=[{"network": "old"}]))
    assert "agent_ovn: true" in faults["/spec/nics/0/network"]


async def test_nothing_new_reaches_the_leader_before_finalizing(world: OvnApiWorld) -> None:
    await world.create("web", "lan")
    world.before_finalizing()
    quota = {"name": "green", "quota": {"networks": 1}}

    for request, body, by in (
        ("POST networks", APP, "red"),
        ("POST vms/web/nics", {"network": "lan"}, "red"),
        ("DELETE vms/web/nics/lan", None, "red"),
        ("POST tenants", quota, "default"),
        ("PATCH tenants/red", {"quota": quota["quota"]}, "default"),
    ):
        assert (await world.call(request, body, by=by, status=409))["code"] == "upgrade_unfinished"
    assert world.sent == {"CreateVm", "ReadBarrier"}
    with pytest.raises(UpgradeUnfinished):
        world.apply(CreateOvnNetwork(name="app", tenant="default", by=SYSTEM))


async def test_nic_past_the_limit_is_refused(
    world: OvnApiWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(vm_allocation, "OVN_NICS_MAX", 2)
    await world.overlay()
    vm = await world.create("web", "app", "lan")

    faults = await world.faults("POST vms", new_vm(nics=[{"network": "app"}] * 2))
    assert faults.keys() == {"/spec/nics/1/network"}
    group = Transaction(world.state, world.ids, world.clock.now())
    add = AddNic(vm_id=vm.id, nic=NicSpec(network="app"), by=SYSTEM)
    add.decide(group)
    with pytest.raises(ValidationFailed, match="at most 2 NICs"):
        add.decide(group)


async def test_network_in_use_and_its_tenant_cannot_be_deleted(world: OvnApiWorld) -> None:
    await world.overlay()
    await world.overlay(by="blue")
    await world.create("web", "app")

    assert "VM web" in (await world.call("DELETE networks/app", status=409))["detail"]
    refused = await world.call("DELETE tenants/blue", by="default", status=409)
    assert "network app" in refused["detail"]
    await world.call("DELETE networks/app", by="blue")
    await world.call("DELETE vms/web")
    await world.call("DELETE networks/app")
    assert (len(world.state.ovn_network_ids()), world.state.ovn_nic_count()) == (0, 0)


async def test_quota_counts_networks_but_not_their_addresses(world: OvnApiWorld) -> None:
    await world.call("PATCH tenants/red", {"quota": {"networks": 1, "addresses": 0}}, by="default")
    await world.bridged("office")
    await world.overlay("first")
    await world.create("web", "first")

    assert "1 of 1 networks" in (await world.call("POST networks", APP, status=409))["detail"]
    usage = (await world.call("GET tenants/red"))["usage"]
    assert (usage["networks"], usage["addresses"]) == (1, 0)


async def test_stream_shows_a_network_only_to_its_tenant(
    world: OvnApiWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stream, "GROUP_S", 0.0)
    own = Reader(world, "objects=network")
    other = Reader(world, "objects=network", token=world.tokens["red"])
    await own.frames()
    await other.frames()

    network = await world.overlay(by="default")
    assert objects(await own.frames())[network.id]["nodes"] == ["n1"]
    await world.create("web", "app", by="default")
    assert objects(await own.frames())[network.id]["vms"] == 1
    lose_ovn(world)
    assert objects(await own.frames())[network.id]["nodes"] == []
    await world.call("DELETE vms/web", by="default")
    await world.call("DELETE networks/app", by="default")
    assert objects(await own.frames()) == {network.id: None}
    assert [frame for frame in await other.frames() if frame.data] == []
    await leave(own, other)


async def test_new_network_gets_neither_the_key_of_a_deleted_nor_of_a_present_one(
    world: OvnApiWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    deleted = await world.overlay()
    await world.call("DELETE networks/app")
    present = await world.overlay()
    assert present.ovn != deleted.ovn

    monkeypatch.setattr(tunnel_keys, "tunnel_key", lambda _, taken: tunnel_key(present.id, taken))
    assert (await world.overlay(by="blue")).ovn != present.ovn


def test_tunnel_key_wraps_around_at_the_highest() -> None:
    first = tunnel_key("network-126", ())

    class AllFromFirst:
        def __contains__(self, key: object) -> bool:
            return key in range(first, TUNNEL_KEY_MAX + 1)

    assert first > TUNNEL_KEY_MAX - 10_000, "the id is chosen for that"
    assert tunnel_key("network-126", AllFromFirst()) == 1

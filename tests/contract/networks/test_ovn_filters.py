"""Tests the filters of OVN's policy, by the packets that the model and real nodes pass."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from controlplane.features.ovn import ovsdb
from controlplane.features.ovn.central import NORTH_SOCKET, SOUTH_SOCKET
from controlplane.features.ovn.north import DATABASE
from controlplane.features.ovn.simulated_nodes import Packet, Place
from controlplane.features.ovn.simulated_policy import Datagram
from controlplane.features.ovn.wiring import (
    MACHINES,
    Balancer,
    Filter,
    InnerPort,
    LogicalRouter,
    Machines,
    OuterPort,
    OutsideSwitch,
    Rewiring,
    Wiring,
    difference,
)
from shared.errors import Unavailable
from shared.parts.firewall import ALLOW_ALL, IpProtocol
from tests.contract.networks.ovn_cases import (
    BLUE_1,
    BLUE_2,
    NICS,
    RED,
    RED_1,
    RED_2,
    SERVICES,
    TWO_NODES,
    connected,
    group,
    passing,
    reached,
    taken_in,
    wiring,
)
from tests.contract.networks.ovn_worlds import SimulatedWorld, World, real_world
from tests.lab.commands import run


@pytest.fixture(params=["simulated", pytest.param("real", marks=pytest.mark.long)])
async def ovn(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[World]:
    if request.param == "simulated":
        yield SimulatedWorld()
        return
    async with real_world(tmp_path) as world:
        yield world


@pytest.mark.parametrize("ovn", ["simulated", "real"], indirect=True)
async def test_changed_rules_open_their_ports_and_no_others(ovn: World) -> None:
    async with connected(ovn) as central:
        for inbound, expected in (
            ((), []),
            (("tcp:22", "ping"), ["tcp:22", "ping"]),
            (("tcp:8000-8080", "udp", "icmp"), ["tcp:8000", "tcp:8080", "udp:22", "ping", "icmp"]),
        ):
            await taken_in(central, Rewiring(policy={"web": group(RED_2, *inbound)}))
            assert await passing(ovn) == expected
            assert await reached(ovn, RED_1, RED_2) == {RED_2}

        await taken_in(central, Rewiring(policy={"web": None}))
        assert await passing(ovn) == [*SERVICES]


async def test_vrrp_and_esp_pass_only_by_their_rules(ovn: World) -> None:
    async def arrives(protocol: IpProtocol, address: str, mac: str) -> bool:
        packet = Packet(mac, datagram=Datagram(NICS[RED_1].address, address, protocol))
        return RED_2 in await ovn.send(RED_1, NICS[RED_1], packet)

    unicast = (NICS[RED_2].address, NICS[RED_2].mac)
    sender = group(RED_1, outbound=(f"vrrp@{NICS[RED_2].address}", "esp"))
    async with connected(ovn) as central:
        for rule in ("vrrp", "esp"):
            await taken_in(central, Rewiring(policy={"lb": group(RED_2, rule), "own": sender}))
            assert await passing(ovn) == []
            assert await arrives(IpProtocol.ESP, *unicast) is (rule == "esp")
            for to in (unicast, ("224.0.0.18", "01:00:5e:00:00:12")):
                if to is unicast or not isinstance(ovn, SimulatedWorld):  # It has no multicast.
                    assert await arrives(IpProtocol.VRRP, *to) is (rule == "vrrp")


async def test_inbound_rules_match_subnets_and_the_groups_of_a_nic_add_up(ovn: World) -> None:
    web = group(RED_2, "tcp:22@10.0.0.8/30", "udp:22@10.0.0.12/30", "any@fd00::/8")
    async with connected(ovn) as central:
        await taken_in(central, Rewiring(policy={"web": web, "more": group(RED_2, "ping")}))

        assert await passing(ovn) == ["tcp:22", "ping"]
        assert await passing(ovn, RED_2, RED_1) == [*SERVICES]
        assert await passing(ovn, BLUE_1, BLUE_2) == [*SERVICES]


async def test_outbound_rules_match_the_destination(ovn: World) -> None:
    outbound = ("tcp:22@10.0.0.12", "udp:22@10.0.0.11", "ping@web", "tcp:8000@client")
    policy = {"client": group(RED_1, outbound=outbound), "web": group(RED_2, "any")}
    async with connected(ovn) as central:
        await taken_in(central, Rewiring(policy=dict(policy)))

        assert await passing(ovn) == ["tcp:22", "ping"]


async def test_group_as_peer_follows_its_members_in_its_own_network_only(ovn: World) -> None:
    """RED_1 and BLUE_1 have the same address."""
    policy = {
        "red-web": group(RED_2, "tcp:22@red-admin"),
        "red-admin": group(RED_1),
        "blue-web": group(BLUE_2, "tcp:22@blue-admin"),
        "blue-admin": group(BLUE_2),
    }
    async with connected(ovn) as central:
        await taken_in(central, Rewiring(policy=dict(policy)))
        assert await passing(ovn) == ["tcp:22"]
        assert await passing(ovn, BLUE_1, BLUE_2) == []

        swapped = Rewiring(policy={"red-admin": group(RED_2), "blue-admin": group(BLUE_1)})
        await taken_in(central, swapped)

        assert await passing(ovn) == []
        assert await passing(ovn, BLUE_1, BLUE_2) == ["tcp:22"]


async def test_moved_member_passes_untracked_replies_but_no_new_connection(ovn: World) -> None:
    web = group(RED_2, "tcp:22", "udp:22", "tcp:8080@10.9.0.0/16", outbound=("tcp:8000",))
    from_port_22 = Datagram(NICS[RED_2].address, NICS[RED_1].address, IpProtocol.TCP, 80, 22)
    async with connected(ovn) as central:
        await taken_in(central, Rewiring(policy={"web": web}))
        assert await passing(ovn, RED_2, RED_1, replies=True) == []
        assert await passing(ovn, replies=True) == []

        await taken_in(central, Rewiring(policy={"web": replace(web, moved=web.members)}))

        assert await passing(ovn, RED_2, RED_1, replies=True) == ["tcp:22"]
        assert await passing(ovn, replies=True) == ["tcp:8000"]
        syn = Packet(NICS[RED_1].mac, datagram=from_port_22)
        assert await ovn.send(RED_2, NICS[RED_2], syn) == set()


async def test_node_that_is_cut_off_filters_by_its_last_rules(ovn: World) -> None:
    async with connected(ovn) as central:
        await taken_in(central, Rewiring(policy={"web": group(RED_2, "tcp:22")}))
        await ovn.cut_off("n2")
        await taken_in(central, nodes=["n1"])

        await taken_in(central, Rewiring(policy={"web": group(RED_2, "ping")}), ["n1"])
        assert await passing(ovn) == ["tcp:22"]

        await ovn.reconnect("n2")
        await taken_in(central)
        assert await passing(ovn) == ["ping"]


def filtered(**policy: Filter) -> Wiring:
    return replace(wiring(), policy=dict(policy))


async def test_read_returns_the_policy_that_was_written(ovn: World) -> None:
    present = filtered(web=group(RED_2, "tcp:22@admin", "udp:1-9"), admin=group(RED_1))
    both = (RED_1.port, RED_2.port)
    moved = filtered(web=Filter(members=both, moved=both[:1], outbound=(ALLOW_ALL,)))
    async with ovn.replicas["r1"].serve(present, TWO_NODES, lambda: None) as central:
        assert await central.read() == present
        for wanted in (moved, Wiring({}, {}, {}), present):
            await central.write(difference(present, wanted))
            assert await central.read() == wanted
            present = wanted


@pytest.mark.long
@pytest.mark.parametrize(
    ("table", "row"),
    [("ACL", {"action": "allow"}), ("Port_Group", {"acls": ovsdb.NOTHING})],
    ids=["changed", "removed"],
)
async def test_read_notices_an_acl_that_another_program_has_changed(
    tmp_path: Path, table: str, row: ovsdb.Row
) -> None:
    first = filtered(web=group(RED_2, "tcp:22"))
    async with (
        real_world(tmp_path) as world,
        world.replicas["r1"].serve(first, TWO_NODES, lambda: None) as central,
    ):
        assert await central.read() == first
        async with world.client("r1", NORTH_SOCKET) as client:
            await client.transact(
                DATABASE, [{"op": "update", "table": table, "where": (), "row": row}]
            )

        with pytest.raises(Unavailable, match="another program"):
            await central.read()


@pytest.mark.long
async def test_router_passes_replies_to_machines_only_from_what_they_can_call(
    tmp_path: Path,
) -> None:
    machine, other = "192.0.2.5", "192.0.2.6"
    outer = OuterPort(
        switch="public",
        address="192.0.2.100",
        subnet="192.0.2.0/24",
        first="192.0.2.100",
        next_hop="192.0.2.1",
        mtu=1442,
        gateways=("n1",),
        floating=(("192.0.2.101", NICS[RED_1].address),),
        balancers=(
            Balancer(
                id="web",
                address="192.0.2.102",
                protocol=IpProtocol.TCP,
                port=80,
                target_port=8080,
                check_s=0,
                backends=(),
            ),
        ),
    )
    inner = InnerPort(switch="red", key=RED.key, subnet=RED.subnet)
    policy = {
        "public": OutsideSwitch(key=9, uplink="wan"),
        "edge": LogicalRouter(key=10, inner=(inner,), outer=outer),
        MACHINES: Machines(addresses=(machine,)),
    }
    packets = {
        "syn": "tcp.flags == 0x2 && tcp.src == 8080",
        "ack": "tcp.flags == 0x10 && tcp.src == 22",
        "backend": "tcp.flags == 0x10 && tcp.src == 8080",
        "pong": "icmp4.type == 0",
    }

    async def leaving(sender: Place, to: str) -> list[str]:
        ends = f"ip4.src == {NICS[sender].address} && ip4.dst == {to} && ip.ttl == 64"
        start = f'inport == "edge-red" && eth.dst == 02:6e:64:{RED.key.to_bytes(3).hex(":")}'
        command = ("ovn-trace", f"--db=unix:{tmp_path / 'south' / SOUTH_SOCKET}", "edge")
        traces = {
            name: await asyncio.to_thread(run, *command, f"{start} && {ends} && {terms}")
            for name, terms in packets.items()
        }
        return [name for name, trace in traces.items() if "lr_in_arp_resolve" in trace]

    async with real_world(tmp_path) as world:
        routed = replace(wiring(), policy=policy)
        async with world.replicas["r1"].serve(routed, TWO_NODES, lambda: None):
            (tmp_path / "south").symlink_to(world.files("r1"))
            assert await leaving(RED_2, other) == [*packets]
            assert await leaving(RED_1, machine) == ["ack", "backend", "pong"]
            assert await leaving(RED_2, machine) == ["backend"]

"""Tests what the port ``Databases`` promises, by the packets that nodes then pass."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from controlplane.features.ovn.port import Binding
from controlplane.features.ovn.simulated_nodes import Lease, Packet, Place
from controlplane.features.ovn.wiring import Rewiring, Wiring, difference
from tests.contract.networks.ovn_cases import (
    BLUE,
    BLUE_1,
    BLUE_2,
    NICS,
    RED,
    RED_1,
    RED_2,
    TWO_NODES,
    all_up,
    connected,
    copying,
    nic,
    port_uuid,
    reached,
    taken_in,
    until,
    wiring,
)
from tests.contract.networks.ovn_worlds import TUNNELS, SimulatedWorld, World, real_world

STRANGE_MAC = "52:00:00:00:ff:ff"

# The worlds without processes.
MODELS = ["simulated"]

# Real nodes take two seconds a test: most have them in the long suite only.
real_in_every_run = pytest.mark.parametrize("ovn", [*MODELS, "real"], indirect=True)


@pytest.fixture(params=[*MODELS, pytest.param("real", marks=pytest.mark.long)])
async def ovn(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[World]:
    if request.param in MODELS:
        yield SimulatedWorld()
        return
    async with real_world(tmp_path) as world:
        yield world


@real_in_every_run
async def test_guests_reach_their_own_network_across_nodes_and_no_other(ovn: World) -> None:
    async with connected(ovn):
        assert await reached(ovn, RED_1, RED_2) == {RED_2}
        assert await reached(ovn, RED_2, RED_1) == {RED_1}
        assert await reached(ovn, BLUE_1, BLUE_2) == {BLUE_2}
        assert await ovn.send(RED_1, NICS[RED_1], Packet()) == {RED_2}
        assert await ovn.send(BLUE_2, NICS[BLUE_2], Packet()) == {BLUE_1}


async def test_only_an_unguarded_nic_poses_as_another(ovn: World) -> None:
    to = NICS[RED_2].mac
    posing = (Packet(to, mac=STRANGE_MAC), Packet(to, address="10.0.0.99"), Packet(STRANGE_MAC))
    async with connected(ovn):
        for packet in posing:
            assert await ovn.send(RED_1, NICS[RED_1], packet) == set()
            assert await ovn.send(BLUE_1, NICS[BLUE_1], packet) == {BLUE_2}


async def test_dhcp_gives_the_route_to_routed_nics_only(ovn: World) -> None:
    async with connected(ovn):
        await until(
            lambda: ovn.dhcp(RED_1, NICS[RED_1]),
            Lease("10.0.0.11", RED.subnet, "10.0.0.1", 1442, ()),
        )
        await until(
            lambda: ovn.dhcp(BLUE_1, NICS[BLUE_1]),
            Lease("10.0.0.11", BLUE.subnet, "", 1400, BLUE.dns),
        )


async def test_node_takes_a_port_only_if_that_names_it_or_no_node(ovn: World) -> None:
    stray, port = Place("n2", port_uuid(9)), nic("red", 19, "n1")
    async with connected(ovn) as central:
        await taken_in(central, Rewiring(ports={stray.port: port}))
        await ovn.plug(stray)
        await taken_in(central)

        assert central.bindings[stray.port] == Binding()
        assert await ovn.send(stray, port, Packet()) == set()
        assert await ovn.send(RED_1, NICS[RED_1], Packet()) == {RED_2}

        await central.write(Rewiring(ports={stray.port: replace(port, nodes=())}))

        await until(lambda: central.bindings[stray.port], Binding(node="n2", up=True))
        await until(lambda: ovn.send(stray, port, Packet()), {RED_1, RED_2})


async def test_migrating_nic_is_awaited_and_passes_packets_once_its_guest_arrives(
    ovn: World,
) -> None:
    moved, port = Place("n2", RED_1.port), NICS[RED_1]
    to_other = Packet(NICS[RED_2].mac)
    async with connected(ovn) as central:
        await taken_in(central, Rewiring(ports={moved.port: replace(port, nodes=("n1", "n2"))}))
        assert central.bindings[moved.port] == Binding(node="n1", up=True, awaited="n2")
        await ovn.plug(moved)
        await taken_in(central)
        await taken_in(central)
        assert await reached(ovn, RED_2, RED_1) == {RED_1}
        assert await ovn.send(moved, port, to_other) == set()

        await ovn.arrive(moved, port)
        await ovn.unplug(RED_1)

        await until(lambda: ovn.send(moved, port, to_other), {RED_2})
        await until(lambda: reached(ovn, RED_2, RED_1), {moved})

        await taken_in(central, Rewiring(ports={moved.port: replace(port, nodes=("n2",))}))

        await until(lambda: central.bindings[moved.port], Binding(node="n2", up=True))
        await until(lambda: reached(ovn, RED_2, RED_1), {moved})


async def test_ports_swap_keys_and_addresses_in_one_change(ovn: World) -> None:
    swapped = {RED_1.port: nic("red", 12, "n1"), RED_2.port: nic("red", 11, "n2")}
    async with connected(ovn) as central:
        await taken_in(central, Rewiring(ports=dict(swapped)))

        assert await ovn.send(RED_1, swapped[RED_1.port], Packet(NICS[RED_1].mac)) == {RED_2}
        assert await ovn.send(RED_1, NICS[RED_1], Packet()) == set()


@real_in_every_run
async def test_read_returns_what_was_written(ovn: World) -> None:
    ports = {
        RED_1.port: nic("green", 12, "n1", "n2", guarded=False),
        port_uuid(8): nic("blue", 11, routed=False),
    }
    later = Wiring({"green": RED, "blue": replace(BLUE, mtu=1300, dns=("9.9.9.9",))}, ports)
    async with ovn.replicas["r1"].serve(wiring(), TWO_NODES, lambda: None) as central:
        present = wiring()
        assert await central.read() == present
        for wanted in (later, Wiring({}, {}), wiring()):
            await central.write(difference(present, wanted))
            assert central.bindings.keys() == wanted.ports.keys()
            assert await central.read() == wanted
            present = wanted


@real_in_every_run
async def test_service_begins_with_the_nodes_and_each_port_on_its_first(ovn: World) -> None:
    first = wiring()
    first.ports[RED_1.port] = nic("red", 11, "n1", "n2")
    assert not await ovn.is_open("r1")

    async with ovn.replicas["r1"].serve(first, TWO_NODES, lambda: None) as central:
        assert await ovn.is_open("r1")
        assert central.nodes == {"n1": 0, "n2": 0}
        assert central.bindings[RED_1.port] == Binding(node="n1", awaited="n2")
        assert central.bindings[RED_2.port] == Binding(node="n2")

    assert not await ovn.is_open("r1")


async def test_numbers_show_a_node_that_is_cut_off_and_forget_takes_its_tunnels(ovn: World) -> None:
    async with connected(ovn) as central:
        before = await taken_in(central)
        await ovn.cut_off("n2")

        number = await taken_in(central, nodes=["n1"])

        assert central.nodes == {"n1": number, "n2": before}
        assert number > before
        assert await reached(ovn, RED_2, RED_1) == {RED_1}

        await central.forget("n2")

        assert central.nodes.keys() == {"n1"}
        assert central.bindings[RED_2.port] == Binding()
        await until(lambda: reached(ovn, RED_2, RED_1), set())
        await until(lambda: reached(ovn, RED_1, RED_2), set())

        await ovn.reconnect("n2")

        await all_up(central)
        await until(lambda: reached(ovn, RED_2, RED_1), {RED_1})


async def test_node_that_comes_later_registers_and_is_announced(ovn: World) -> None:
    changed = asyncio.Event()
    async with ovn.replicas["r1"].serve(wiring(), {}, changed.set) as central:
        await ovn.start_node("n3")

        async with asyncio.timeout(60):
            while "n3" not in central.nodes:
                changed.clear()
                await changed.wait()


@pytest.mark.parametrize(
    ("ovn", "copy"),
    [
        *((model, copy) for model in MODELS for copy in ("current", "missing", "damaged")),
        ("real", "current"),
        pytest.param("real", "missing", marks=pytest.mark.long),
        pytest.param("real", "damaged", marks=pytest.mark.long),
    ],
    indirect=["ovn"],
)
async def test_guests_go_on_when_another_replica_serves(ovn: World, copy: str) -> None:
    """n2 is cut off meanwhile, so n1 knows of it only what the new leader has prepared."""
    async with connected(ovn) as central:
        if copy != "missing":
            async with copying(ovn, "r2", ovn.source("r1")):
                await until(lambda: ovn.replicas["r2"].is_copy_current)
                assert not await ovn.is_open("r2")
            assert not ovn.replicas["r2"].is_copy_current
        last = await taken_in(central)
        await ovn.cut_off("n2")
    if copy == "damaged":
        ovn.damage_copy("r2")
    assert await reached(ovn, RED_1, RED_2) == {RED_2}

    async with ovn.replicas["r2"].serve(wiring(), TWO_NODES, lambda: None) as central:
        assert central.bindings[RED_2.port] == Binding(node="n2", up=copy == "current")
        assert await taken_in(central, nodes=["n1"]) > last
        assert await reached(ovn, RED_1, RED_2) == {RED_2}
        assert await reached(ovn, RED_2, RED_1) == {RED_1}

        await ovn.reconnect("n2")

        await all_up(central)
        assert await reached(ovn, RED_1, RED_2) == {RED_2}


@pytest.mark.parametrize(
    "ovn", [*MODELS, pytest.param("real", marks=pytest.mark.long)], indirect=True
)
async def test_revoked_node_cannot_register_while_the_others_follow(ovn: World) -> None:
    async with ovn.replicas["r1"].serve(wiring(), {}, lambda: None, frozenset({"n2"})) as central:
        await ovn.start_node("n2")
        await ovn.start_node("n1")
        await taken_in(central, nodes=["n1"])
        await taken_in(central, nodes=["n1"])
        assert "n2" not in central.nodes

    async with ovn.replicas["r1"].serve(wiring(), {}, lambda: None) as central:
        await taken_in(central)


async def test_old_copy_yields_to_the_wiring_and_the_tunnels(ovn: World) -> None:
    async with ovn.replicas["r1"].serve(wiring(), TWO_NODES, lambda: None) as central:
        last = await central.write(Rewiring())
    later = Wiring({"green": RED}, {RED_1.port: nic("green", 12, "n3")})

    async with ovn.replicas["r1"].serve(later, TUNNELS, lambda: None) as central:
        assert central.bindings == {RED_1.port: Binding(node="n3")}
        assert central.nodes.keys() == TUNNELS.keys()
        assert await central.write(Rewiring()) > last


async def test_copy_stays_while_the_leader_is_away_and_follows_when_it_returns(ovn: World) -> None:
    leader, follower = ovn.replicas["r1"], ovn.replicas["r2"]
    async with copying(ovn, "r2", ovn.source("r1")):
        for tunnels in (TWO_NODES, TUNNELS):
            async with leader.serve(wiring(), tunnels, lambda: None):
                await until(lambda: follower.is_copy_current)
            await until(lambda: follower.is_copy_current, False)
            assert not await ovn.is_open("r2")

    async with follower.serve(wiring(), {}, lambda: None) as central:
        assert central.nodes.keys() == TUNNELS.keys()

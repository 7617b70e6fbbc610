"""Tests real OVN's databases: who may write what, and copies in every condition."""

from __future__ import annotations

import asyncio
import json
import shutil
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from controlplane.features.ovn import north, ovsdb, south
from controlplane.features.ovn.central import NORTH_SOCKET, SOUTH_FILE, SOUTH_SOCKET
from controlplane.features.ovn.ovsdb import Connection, Operation, Row
from controlplane.features.ovn.port import Binding
from controlplane.features.ovn.programs import SCHEMAS, SEARCH_PATH, SOUTH_SCHEMA, Programs
from controlplane.features.ovn.simulated_nodes import Place
from controlplane.features.ovn.wiring import Rewiring, difference
from shared.errors import Unavailable
from shared.relay.credentials import TlsFiles
from shared.relay.link import client_context
from shared.transport.tls import ProcessRole
from tests.contract.networks.ovn_cases import (
    NICS,
    RED_1,
    RED_2,
    TWO_NODES,
    connected,
    copying,
    reached,
    taken_in,
    until,
    wiring,
)
from tests.contract.networks.ovn_worlds import TUNNELS, RealWorld, real_world

long = pytest.mark.long


@pytest.fixture
async def ovn(tmp_path: Path) -> AsyncIterator[RealWorld]:
    async with real_world(tmp_path) as world:
        yield world


async def at_port(ovn: RealWorld, port: int, tls: TlsFiles, operation: Operation) -> Row:
    streams = await asyncio.open_connection(ovn.address, port, ssl=client_context(tls))
    connection = Connection("south", *streams)
    try:
        return (await connection.transact(south.DATABASE, [operation]))[0]
    finally:
        await connection.close()


async def rows_of(ovn: RealWorld, replica: str, table: str, *columns: str) -> list[Row]:
    async with ovn.client(replica, SOUTH_SOCKET) as client:
        (result,) = await client.transact(south.DATABASE, [ovsdb.select(table, *columns)])
    return sorted(result["rows"], key=str)


def set_in(table: str, name: str, row: Row) -> Operation:
    return {"op": "update", "table": table, "where": [["name", "==", name]], "row": row}


def later_release(folder: Path) -> Programs:
    """Return the installed programs with a south schema that differs as that of 25.03 does."""
    schemas = Path(shutil.copytree(SCHEMAS, folder / "schemas"))
    schema = json.loads((schemas / SOUTH_SCHEMA).read_text())
    schema["tables"]["Chassis"]["columns"]["later"] = {"type": "string"}
    schema["tables"]["DHCPv6_Options"]["columns"]["type"]["type"]["key"]["enum"][1].append("later")
    (schemas / SOUTH_SCHEMA).write_text(json.dumps(schema | {"version": "99.0.0"}))
    return Programs(SEARCH_PATH, schemas)


async def test_node_writes_its_own_rows_only_and_nobody_writes_through_the_copying_port(
    ovn: RealWorld, tmp_path: Path
) -> None:
    ports, n1 = ovn.settings["r1"], ovn.certify(ProcessRole.AGENT, "n1")
    note = {"external_ids": ["map", [["a", "b"]]]}
    (tmp_path / "other").mkdir()
    stranger = RealWorld(tmp_path / "other").certify(ProcessRole.AGENT, "n1")._replace(ca=n1.ca)
    async with ovn.replicas["r1"].serve(wiring(), TWO_NODES, lambda: None):
        own = set_in("Chassis", "n1", note)
        assert await at_port(ovn, ports.nodes_port, n1, own) == {"count": 1}

        for foreign in (set_in("Chassis", "n2", note), ovsdb.delete("Logical_Flow", [])):
            with pytest.raises(Unavailable, match="permission error"):
                await at_port(ovn, ports.nodes_port, n1, foreign)
        for tls in (n1, ovn.certify(ProcessRole.REPLICA, "r2")):
            with pytest.raises(Unavailable, match="not allowed"):
                await at_port(ovn, ports.copy_port, tls, own)
        for port in (ports.nodes_port, ports.copy_port):
            with pytest.raises((Unavailable, OSError)):
                await at_port(ovn, port, stranger, ovsdb.select("Chassis", "name"))


async def test_revoked_certificate_can_neither_read_nor_write_also_after_a_new_enrolment(
    ovn: RealWorld,
) -> None:
    ports, read = ovn.settings["r1"], ovsdb.select("Chassis", "name")
    n1, n2, n20 = (ovn.certify(ProcessRole.AGENT, name) for name in ("n1", "n2", "n20"))
    second, third = (ovn.certify(ProcessRole.AGENT, "n2", enrolment) for enrolment in (1, 2))
    # Nodes of ``novacron init`` have a certificate of the replicas' CA.
    first = ovn.certify(ProcessRole.REPLICA, "first")
    # More names than fit into a TLS handshake.
    revoked = frozenset({"n2", "first", *(f"removed-{number}" for number in range(6000))})
    async with ovn.replicas["r1"].serve(wiring(), TWO_NODES, lambda: None, revoked):
        for port in (ports.nodes_port, ports.copy_port):
            for tls in (n2, third, first):
                with pytest.raises((Unavailable, OSError)):
                    await at_port(ovn, port, tls, read)
            for tls in (n1, n20):
                assert (await at_port(ovn, port, tls, read))["rows"]
        own = set_in("Chassis", "n1", {"external_ids": ["map", [["a", "b"]]]})
        assert await at_port(ovn, ports.nodes_port, n1, own) == {"count": 1}
        async with copying(ovn, "r2", ovn.source("r1")):
            await until(lambda: ovn.replicas["r2"].is_copy_current)

    earlier = frozenset({("n2", 0), ("n2", 1)})
    async with ovn.replicas["r1"].serve(wiring(), TWO_NODES, lambda: None, earlier):
        for tls in (n2, second):
            with pytest.raises((Unavailable, OSError)):
                await at_port(ovn, ports.nodes_port, tls, read)
        for tls in (n1, third, ovn.certify(ProcessRole.AGENT, "n20", 1)):
            assert (await at_port(ovn, ports.nodes_port, tls, read))["rows"]
        with pytest.raises(Unavailable, match="permission error"):
            await at_port(ovn, ports.nodes_port, third, own)
        own = set_in("Chassis", "n2", {"external_ids": ["map", [["a", "b"]]]})
        assert await at_port(ovn, ports.nodes_port, third, own) == {"count": 1}


@long
async def test_copy_fits_the_next_service_row_for_row(ovn: RealWorld) -> None:
    async def contents(replica: str) -> list[list[Row]]:
        return [
            await rows_of(ovn, replica, "Logical_Flow", "_uuid", "match", "actions"),
            await rows_of(ovn, replica, "Address_Set", "_uuid", "addresses"),
            await rows_of(ovn, replica, "Datapath_Binding", "_uuid", "tunnel_key"),
            await rows_of(ovn, replica, "Port_Binding", "_uuid", "chassis", "up", "options"),
            await rows_of(ovn, replica, "Chassis", "_uuid", "encaps"),
        ]

    async with connected(ovn), copying(ovn, "r2", ovn.source("r1")):
        await until(lambda: ovn.replicas["r2"].is_copy_current)
        before = await contents("r1")

    async with ovn.replicas["r2"].serve(wiring(), TWO_NODES, lambda: None):
        assert await contents("r2") == before


@long
async def test_guest_that_has_just_moved_keeps_its_second_place(ovn: RealWorld) -> None:
    moved, moving = Place("n2", RED_1.port), wiring()
    port = moving.ports[moved.port] = replace(NICS[RED_1], nodes=("n1", "n2"))
    async with connected(ovn) as central:
        await ovn.plug(moved)
        await taken_in(central, Rewiring(ports={moved.port: port}))
        await taken_in(central)
        await ovn.arrive(moved, port)
        await until(lambda: reached(ovn, RED_2, RED_1), {RED_1, moved})
        await taken_in(central)
        columns = ("Port_Binding", "logical_port", "chassis", "additional_chassis", "options")
        before = await rows_of(ovn, "r1", *columns)

    async with ovn.replicas["r1"].serve(moving, TWO_NODES, lambda: None) as central:
        assert await rows_of(ovn, "r1", *columns) == before
        await taken_in(central)
        assert await reached(ovn, RED_2, RED_1) == {RED_1, moved}
        for node in TWO_NODES:
            await ovn.cut_off(node)

    async with ovn.replicas["r1"].serve(wiring(), TWO_NODES, lambda: None):
        rows = await rows_of(ovn, "r1", "Port_Binding", "additional_chassis")
        assert [row for row in rows if ovsdb.uuids(row["additional_chassis"])] == []


@long
async def test_hostname_gives_a_node_no_port_of_the_node_with_that_name(ovn: RealWorld) -> None:
    async with connected(ovn) as central:
        await ovn.cut_off("n2")
        await ovn.start_node("n3", hostname="n2")
        await until(lambda: "n3" in central.nodes)
        await central.write(Rewiring())

        await ovn.plug(Place("n3", RED_2.port))

        await asyncio.sleep(1)
        await taken_in(central, nodes=["n1"])
        assert central.bindings[RED_2.port] == Binding(node="n2", up=True)


@long
@pytest.mark.parametrize(
    ("tunnels", "expected"),
    [
        ({"n1": "192.0.2.2", "n2": "192.0.2.1"}, {"n1": "192.0.2.2", "n2": "192.0.2.1"}),
        ({"n1": "192.0.2.9"}, {"n1": "192.0.2.9", "n2": "192.0.2.2"}),
        ({"n3": "192.0.2.2"}, {"n1": "192.0.2.1", "n3": "192.0.2.2"}),
        (TWO_NODES | {"n3": "192.0.2.2"}, TWO_NODES),
    ],
    ids=["swapped", "changed", "taken over", "claimed twice"],
)
async def test_addresses_of_tunnels_replace_those_of_the_copy(
    ovn: RealWorld, tunnels: dict[str, str], expected: dict[str, str]
) -> None:
    async with ovn.replicas["r1"].serve(wiring(), TWO_NODES, lambda: None):
        flows = await rows_of(ovn, "r1", "Datapath_Binding", "_uuid")

    async with ovn.replicas["r1"].serve(wiring(), tunnels, lambda: None):
        encaps = await rows_of(ovn, "r1", "Encap", "chassis_name", "ip")
        assert {row["chassis_name"]: row["ip"] for row in encaps} == expected
        assert await rows_of(ovn, "r1", "Datapath_Binding", "_uuid") == flows


@long
@pytest.mark.parametrize("reported", [2**59, 2**63 - 1])
async def test_numbers_rise_above_whatever_a_node_has_reported(
    ovn: RealWorld, reported: int
) -> None:
    row = {"op": "insert", "table": "Chassis_Private", "row": {"name": "n1", "nb_cfg": reported}}
    async with ovn.replicas["r1"].serve(wiring(), TWO_NODES, lambda: None):
        await at_port(ovn, ovn.settings["r1"].nodes_port, ovn.certify(ProcessRole.AGENT, "n1"), row)

    async with ovn.replicas["r1"].serve(wiring(), {}, lambda: None) as central:
        assert await central.write(Rewiring()) > central.nodes["n1"]


@long
async def test_service_begins_with_a_copy_that_is_cut_or_spoilt_anywhere(ovn: RealWorld) -> None:
    file = ovn.files("r1") / SOUTH_FILE
    async with ovn.replicas["r1"].serve(wiring(), TWO_NODES, lambda: None):
        pass
    whole = file.read_bytes()
    places = [0, 20, *range(len(whole) // 6, len(whole), len(whole) // 6), len(whole) - 2]
    expected = {place.port: Binding(node=place.node) for place in NICS}

    for at in places:
        for content in (whole[:at], whole[:at] + b"\0" + whole[at + 1 :]):
            file.write_bytes(content)
            async with ovn.replicas["r1"].serve(wiring(), TWO_NODES, lambda: None) as central:
                assert central.bindings == expected
                file = ovn.files("r2") / SOUTH_FILE
                file.parent.mkdir(parents=True, exist_ok=True)
                file.write_bytes(content)
                async with copying(ovn, "r2", ovn.source("r1")):
                    await until(lambda: ovn.replicas["r2"].is_copy_current)
                file = ovn.files("r1") / SOUTH_FILE


@long
async def test_service_begins_empty_if_the_rows_of_its_copy_are_in_the_way(ovn: RealWorld) -> None:
    nameless = {"op": "update", "table": "Encap", "where": [], "row": {"chassis_name": ""}}
    async with (
        ovn.replicas["r1"].serve(wiring(), TWO_NODES, lambda: None),
        ovn.client("r1", SOUTH_SOCKET) as client,
    ):
        await client.transact(south.DATABASE, [nameless])

    async with ovn.replicas["r1"].serve(wiring(), {"n3": TUNNELS["n1"]}, lambda: None) as central:
        assert central.nodes.keys() == {"n3"}


@long
async def test_later_release_copies_from_an_earlier_one_and_converts_the_copy_to_serve(
    ovn: RealWorld, tmp_path: Path
) -> None:
    later = ovn.replicas["r2"] = ovn.databases("r2", later_release(tmp_path))
    async with later.serve(wiring(), {}, lambda: None):
        pass
    async with (
        ovn.replicas["r1"].serve(wiring(), TWO_NODES, lambda: None),
        copying(ovn, "r2", ovn.source("r1")),
    ):
        await until(lambda: later.is_copy_current)

    async with later.serve(wiring(), {}, lambda: None):
        rows = await rows_of(ovn, "r2", "Chassis", "name", "later")
        assert {row["name"] for row in rows} == TWO_NODES.keys()


@long
async def test_copy_stays_as_it_is_under_a_leader_of_a_later_release(
    ovn: RealWorld, tmp_path: Path
) -> None:
    async with ovn.replicas["r2"].serve(wiring(), TWO_NODES, lambda: None):
        pass
    later = ovn.databases("r1", later_release(tmp_path))

    async with (
        later.serve(wiring(), TUNNELS, lambda: None),
        copying(ovn, "r2", ovn.source("r1")) as copy,
    ):
        await asyncio.sleep(3)
        assert not copy.done()
        assert not ovn.replicas["r2"].is_copy_current

    async with ovn.replicas["r2"].serve(wiring(), {}, lambda: None) as central:
        assert central.nodes.keys() == TWO_NODES.keys()


@long
@pytest.mark.parametrize(("address", "name"), [("::", "[::1]"), ("0.0.0.0", "localhost")])
async def test_follower_copies_from_an_ipv6_address_and_from_a_name(
    tmp_path: Path, address: str, name: str
) -> None:
    async with (
        real_world(tmp_path, address) as ovn,
        ovn.replicas["r1"].serve(wiring(), TWO_NODES, lambda: None),
        copying(ovn, "r2", f"{name}:{ovn.replicas['r1'].copy_port}"),
    ):
        await until(lambda: ovn.replicas["r2"].is_copy_current)


@long
async def test_changes_by_hand_are_read_and_mended_or_break_the_service(ovn: RealWorld) -> None:
    unguard = set_in("Logical_Switch_Port", RED_1.port, {"port_security": ["set", []]})
    empty = set_in("Logical_Switch", "blue", {"ports": ["set", []]})
    foreign = {"op": "insert", "table": "Logical_Switch", "row": {"name": "by-hand"}}
    async with (
        ovn.replicas["r1"].serve(wiring(), TWO_NODES, lambda: None) as central,
        ovn.client("r1", NORTH_SOCKET) as client,
    ):
        await client.transact(north.DATABASE, [unguard, empty])
        change = difference(await central.read(), wiring())
        assert len(change.ports) == 3
        await central.write(change)
        assert await central.read() == wiring()

        await client.transact(north.DATABASE, [foreign])

        with pytest.raises(Unavailable, match="another program has changed"):
            await central.read()
        assert not await ovn.is_open("r1")

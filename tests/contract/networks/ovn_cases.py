"""The wiring that OVN's contract tests begin with, and the steps that they share."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
from collections.abc import AsyncIterator, Callable, Iterable
from typing import Any

from msgspec.structs import replace

from controlplane.features.ovn.port import Binding, Central
from controlplane.features.ovn.simulated_nodes import Packet, Place
from controlplane.features.ovn.simulated_policy import Datagram
from controlplane.features.ovn.wiring import Filter, Rewiring, Switch, SwitchPort, Wiring
from shared.parts.firewall import FirewallRule, IpProtocol, parse_rule
from tests.contract.networks.ovn_worlds import TUNNELS, World

# Generous, since a loaded machine may hold everything up; reached only by a failure.
LIMIT_S = 60.0
POLL_S = 0.02
SERVICES = ("tcp:22", "tcp:7999", "tcp:8000", "tcp:8080", "tcp:8081", "udp:22", "ping", "icmp")

RED = Switch(key=70_001, subnet="10.0.0.0/24", gateway="10.0.0.1", mtu=1442)
BLUE = Switch(
    key=2**24 - 1, subnet="10.0.0.0/24", gateway="10.0.0.1", mtu=1400, dns=("9.9.9.9", "1.1.1.1")
)


def port_uuid(number: int) -> str:
    return f"00000000-0000-4000-8000-{number:012x}"


def nic(
    switch: str, key: int, *nodes: str, guarded: bool = True, routed: bool = True
) -> SwitchPort:
    """Return a port whose addresses follow from its key: two switches have the same ones."""
    return SwitchPort(
        switch=switch,
        key=key,
        mac=f"52:00:00:00:{key >> 8:02x}:{key & 255:02x}",
        address=f"10.0.{key >> 8}.{key & 255}",
        guarded=guarded,
        routed=routed,
        nodes=nodes,
    )


RED_1, RED_2 = Place("n1", port_uuid(1)), Place("n2", port_uuid(2))
BLUE_1, BLUE_2 = Place("n1", port_uuid(3)), Place("n2", port_uuid(4))
NICS = {
    RED_1: nic("red", 11, "n1"),
    RED_2: nic("red", 12, "n2"),
    BLUE_1: nic("blue", 11, "n1", guarded=False, routed=False),
    BLUE_2: nic("blue", 12, "n2", guarded=False),
}
TWO_NODES = {node: TUNNELS[node] for node in ("n1", "n2")}


def wiring() -> Wiring:
    return Wiring({"red": RED, "blue": BLUE}, {place.port: each for place, each in NICS.items()})


async def until(look: Callable[[], Any], expected: object = True) -> None:
    """Wait until a function, or a coroutine function, returns what is expected."""
    deadline_s = asyncio.get_running_loop().time() + LIMIT_S
    while True:
        found = look()
        found = await found if inspect.isawaitable(found) else found
        if found == expected:
            return
        assert asyncio.get_running_loop().time() < deadline_s, f"{found} is not {expected}"
        await asyncio.sleep(POLL_S)


async def taken_in(
    central: Central, change: Rewiring | None = None, nodes: Iterable[str] = TWO_NODES
) -> int:
    """Write a change, and return its number once nodes have the flows for it."""
    number = await central.write(change or Rewiring())
    await until(lambda: all(central.nodes.get(node) == number for node in nodes))
    return number


async def all_up(central: Central) -> None:
    await until(
        lambda: dict(central.bindings), {p.port: Binding(node=p.node, up=True) for p in NICS}
    )
    await taken_in(central)


@contextlib.asynccontextmanager
async def connected(world: World) -> AsyncIterator[Central]:
    """Have r1 serve ``wiring()`` to two nodes, which have connected all its guests."""
    async with world.replicas["r1"].serve(wiring(), TWO_NODES, lambda: None) as central:
        await asyncio.gather(*map(world.start_node, TWO_NODES))
        for place in NICS:
            await world.plug(place)
        await all_up(central)
        yield central


@contextlib.asynccontextmanager
async def copying(world: World, replica: str, source: str) -> AsyncIterator[asyncio.Task[None]]:
    task = asyncio.create_task(world.replicas[replica].copy(source))
    try:
        yield task
    finally:
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task


async def reached(world: World, sender: Place, receiver: Place) -> set[Place]:
    """Return who gets a packet from one guest of ``NICS`` to another."""
    return await world.send(sender, NICS[sender], Packet(to=NICS[receiver].mac))


def rules(*texts: str) -> tuple[FirewallRule, ...]:
    return tuple(map(parse_rule, texts))


def group(member: Place, *inbound: str, outbound: tuple[str, ...] = ("any",)) -> Filter:
    return Filter(members=(member.port,), inbound=rules(*inbound), outbound=rules(*outbound))


async def passing(
    ovn: World, sender: Place = RED_1, receiver: Place = RED_2, *, replies: bool = False
) -> list[str]:
    """Return the ``SERVICES`` whose first packets arrive, or else whose ``replies`` do."""
    passed = []
    for text in SERVICES:
        rule = parse_rule(text)
        port = rule.ports[0] if rule.ports else 0
        datagram = Datagram(NICS[sender].address, NICS[receiver].address, rule.protocol)
        if replies:
            opens = rule.protocol is not IpProtocol.TCP
            datagram = replace(datagram, source_port=port, opens=opens)
        else:
            datagram = replace(datagram, port=port)
        if await ovn.send(sender, NICS[sender], Packet(NICS[receiver].mac, datagram=datagram)):
            passed.append(text)
    return passed

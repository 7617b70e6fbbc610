"""Simulates OVN's south database, the nodes that follow it, and the packets between them.

A node acts on what it last took in, however old that is. In a tunnel a packet has only the keys of
its switch and port, which the receiving node looks up in its own flows.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping

from msgspec import Struct
from msgspec.structs import replace

from controlplane.features.ovn.port import Binding, CheckedPort
from controlplane.features.ovn.simulated_policy import (
    Datagram,
    outer_ports,
    passes_filters,
    port_behind,
    routers_of,
)
from controlplane.features.ovn.wiring import (
    Filter,
    LogicalRouter,
    OuterPort,
    Rewiring,
    Switch,
    SwitchPort,
    Wiring,
    rewire,
)
from shared.parts.attachments import bare_address
from shared.parts.ovn import is_older

BROADCAST = "ff:ff:ff:ff:ff:ff"
# Stands for the MAC of the sender's default gateway.
ROUTER = "router"

Linked = Callable[[str, str], bool]
# Returns the UUIDs of a node's taps, each with whether its guest is there: the destination of a
# migration has the tap before the guest.
Taps = Callable[[], Mapping[str, bool]]


class Packet(Struct, frozen=True):
    """``to`` is a MAC. ``mac`` and ``address`` are set where the sender poses as another.

    Without a ``datagram`` it is ARP, which no filter drops.
    """

    to: str = BROADCAST
    mac: str = ""
    address: str = ""
    datagram: Datagram | None = None


class Place(Struct, frozen=True, order=True):
    """A tap: the name of its node and the UUID of its port."""

    node: str
    port: str


class Lease(Struct, frozen=True):
    """What DHCP answers. ``router`` is empty for a NIC without the default route."""

    address: str
    subnet: str
    router: str
    mtu: int
    dns: tuple[str, ...]


class Claim(Struct, frozen=True):
    """The ``node`` that has taken a port, and the ``additional`` one in a migration.

    ``answers``: the guest passes health checks, as far as that node has reported.
    """

    node: str = ""
    up: bool = False
    additional: str = ""
    answers: bool = False


class Flows(Struct, frozen=True):
    """The south database at one moment; ``release`` is that of the replica that wrote it.

    ``outer`` are the wiring's ``outer_ports``.
    """

    wiring: Wiring
    claims: Mapping[str, Claim]
    tunnels: Mapping[str, str]
    release: str
    outer: Mapping[str, OuterPort] = {}


class South:
    """A south database. ``acked`` is the number of the last write that each node has taken in."""

    def __init__(self) -> None:
        self.wiring = Wiring()
        self.acked: dict[str, int] = {}
        self._claims: dict[str, Claim] = {}
        self._tunnels: dict[str, str] = {}
        self._release = ""
        self._number = 0
        self._flows: Flows | None = None
        self._bindings: dict[str, Binding] | None = None

    def flows(self) -> Flows:
        """Return the content: the same object until it changes."""
        if self._flows is None:
            wiring, claims, tunnels = self.wiring.copy(), dict(self._claims), dict(self._tunnels)
            self._flows = Flows(wiring, claims, tunnels, self._release, outer_ports(wiring))
        return self._flows

    def bindings(self) -> Mapping[str, Binding]:
        if self._bindings is None:
            self._bindings = {uuid: self._binding(uuid) for uuid in self.wiring.ports}
            for name in self.flows().outer:
                claim = self._claims.get(name, Claim())
                self._bindings[name] = Binding(node=claim.node, up=claim.up)
        return self._bindings

    def health(self) -> Mapping[CheckedPort, bool]:
        """Return the results of health checks, which each backend's own node reports."""
        return {
            (backend.port, balancer.protocol.value, balancer.target_port): claim.answers
            for outer in self.flows().outer.values()
            for balancer in outer.balancers
            for backend in (*balancer.backends, *balancer.inactive)
            if balancer.check_s and (claim := self._claims.get(backend.port, Claim())).up
        }

    def copy(self) -> South:
        other = South()
        other.wiring = self.wiring.copy()
        other.acked, other._number = dict(self.acked), self._number
        other._claims, other._tunnels = dict(self._claims), dict(self._tunnels)
        other._release = self._release
        return other

    def fill(self, rows: Rewiring, number: int, tunnels: Mapping[str, str], release: str) -> None:
        """Replace all rows, add the nodes of ``tunnels``, and put each port on its first node."""
        self.wiring, self._release = Wiring(), release
        self._tunnels |= tunnels
        self.acked = dict.fromkeys(self._tunnels, 0) | self.acked
        self.write(rows, number)
        for uuid, port in self.wiring.ports.items():
            claim = self._claims.get(uuid, Claim())
            if port.nodes and port.nodes[0] in self._tunnels and claim.node != port.nodes[0]:
                self._claims[uuid] = Claim(port.nodes[0])

    def write(self, change: Rewiring, number: int) -> None:
        rewire(self.wiring, change)
        switches, ports = self.wiring.switches, self.wiring.ports
        assert all(port.switch in switches for port in ports.values()), "a port has a switch"
        assert len({switch.key for switch in switches.values()}) == len(switches), "keys are unique"
        assert len({(each.switch, each.key) for each in ports.values()}) == len(ports), "also here"
        filters = [item for item in self.wiring.policy.values() if isinstance(item, Filter)]
        assert all(uuid in ports for item in filters for uuid in item.members), "members exist"
        names = ports.keys() | outer_ports(self.wiring).keys()
        self._claims = {name: claim for name, claim in self._claims.items() if name in names}
        self._number = number
        self._changed()

    def forget(self, node: str) -> None:
        self._tunnels.pop(node, None)
        self.acked.pop(node, None)
        self._claims = {uuid: _without(claim, node) for uuid, claim in self._claims.items()}
        self._changed()

    def take(
        self, node: str, address: str, taps: Mapping[str, bool], gateways: Collection[str]
    ) -> None:
        """Register a node, and let it claim and release ports as ``ovn-controller`` does.

        ``taps`` says whether each guest answers. ``gateways`` are the routers' ports to claim.
        """
        before = (self._tunnels.get(node), self.acked.get(node), dict(self._claims))
        self._tunnels[node], self.acked[node] = address, self._number
        for uuid, port in self.wiring.ports.items():
            claim = _without(self._claims.get(uuid, Claim()), node)
            if uuid in taps and port.nodes[:1] in ((), (node,)):
                claim = replace(claim, node=node, up=True, answers=taps[uuid])
            elif uuid in taps and node in port.nodes:
                claim = replace(claim, additional=node)
            self._claims[uuid] = claim
        for name in outer_ports(self.wiring):
            released = _without(self._claims.get(name, Claim()), node)
            self._claims[name] = Claim(node, up=True) if name in gateways else released
        if before != (address, self._number, self._claims):
            self._changed()

    def _binding(self, uuid: str) -> Binding:
        claim, others = self._claims.get(uuid, Claim()), self.wiring.ports[uuid].nodes[1:]
        awaited = next((each for each in others if each in self._tunnels), "")
        return Binding(node=claim.node, up=claim.up, awaited=awaited)

    def _changed(self) -> None:
        self._flows = self._bindings = None


def _without(claim: Claim, node: str) -> Claim:
    if claim.node == node:
        claim = replace(claim, node="", up=False, answers=False)
    return replace(claim, additional="") if claim.additional == node else claim


class Chassis:
    """OVN on a node.

    Tests clear ``follows`` for an ``ovn-controller`` that is stopped or reaches no replica,
    ``forwards`` for an Open vSwitch that is dead, and ``has_uplink`` for a pulled cable.
    ``failing`` has the UUIDs of the taps whose guests fail health checks.
    """

    def __init__(
        self,
        name: str,
        address: str,
        release: str,
        taps: Taps,
        nodes: Mapping[str, Chassis],
        linked: Linked,
    ) -> None:
        self.name = name
        self.address = address
        self.release = release
        self.follows = True
        self.forwards = True
        self.has_uplink = True
        self.failing: set[str] = set()
        self.flows = Flows(Wiring(), {}, {}, "")
        self._taps = taps
        self._nodes = nodes
        self._linked = linked
        self._reported: object = None
        self._open: frozenset[str] = frozenset()

    def follow(self, south: South) -> None:
        taps, outer = dict(self._taps()), south.flows().outer
        gateways = [name for name, port in outer.items() if self._is_gateway(port)]
        if self.flows is south.flows() and self._reported == (taps, gateways, self.failing):
            return
        answers = {uuid: taps[uuid] and uuid not in self.failing for uuid in taps}
        south.take(self.name, self.address, answers, gateways)
        self.flows, self._reported = south.flows(), (taps, gateways, set(self.failing))
        self._open = frozenset(uuid for uuid in taps if self._opens(uuid, has_guest=taps[uuid]))

    def reboot(self) -> None:
        """Lose all flows."""
        self.flows, self._open = Flows(Wiring(), {}, {}, ""), frozenset()

    def active_ports(self) -> list[str]:
        """Return the UUIDs of the taps through which a guest sends and receives now."""
        if not self._has_flows():
            return []
        return [
            uuid for uuid, has_guest in self._taps().items() if has_guest and uuid in self._open
        ]

    def send(self, uuid: str, packet: Packet) -> set[Place]:
        """Return the taps that get a packet which a guest sends through its own."""
        if uuid not in self.active_ports():
            return set()
        port, _ = self._rows(uuid)
        is_own = packet.mac in ("", port.mac) and packet.address in ("", port.address)
        if (port.guarded and not is_own) or not self._passes(uuid, packet, inbound=False):
            return set()
        if packet.to != ROUTER or packet.datagram is None:
            return self._switch(port.switch, packet) - {Place(self.name, uuid)}
        for _, router in routers_of(self.flows.wiring):
            if any(inner.switch == port.switch for inner in router.inner):
                return self._route(router, packet.datagram)
        return set()

    def gateway_of(self) -> list[str]:
        """Return the ids of the routers whose outside traffic this node would carry."""
        routers = routers_of(self.flows.wiring)
        return [key for key, router in routers if router.outer and self._is_gateway(router.outer)]

    def receive(self, datagram: Datagram) -> set[Place]:
        """Return the taps that can get a packet which arrives through this node's uplink."""
        places: set[Place] = set()
        for _, router in (
            routers_of(self.flows.wiring) if self.has_uplink and self._has_flows() else ()
        ):
            if router.outer is not None and self._is_gateway(router.outer):
                for translated in self._translated(router.outer, datagram):
                    places |= self._route(router, translated)
        return places

    def dhcp(self, uuid: str) -> Lease | None:
        """Return the answer to a guest's request, which its own node gives; None for silence."""
        if uuid not in self.active_ports():
            return None
        port, switch = self._rows(uuid)
        router = switch.gateway if port.routed else ""
        return Lease(port.address, switch.subnet, router, switch.mtu, switch.dns)

    def _has_flows(self) -> bool:
        return self.forwards and not is_older(self.release, self.flows.release)

    def _opens(self, uuid: str, *, has_guest: bool) -> bool:
        """Return whether a tap gets flows.

        The destination of a migration waits for the announcement that a guest sends once, as it
        arrives. A node that takes the port later blocks it until it is the port's first node.
        """
        claim = self.flows.claims.get(uuid, Claim())
        if claim.additional == self.name:
            return not has_guest or uuid in self._open
        return claim.node == self.name

    def _rows(self, uuid: str) -> tuple[SwitchPort, Switch]:
        port = self.flows.wiring.ports[uuid]
        return port, self.flows.wiring.switches[port.switch]

    def _targets(self, switch: str, mac: str) -> dict[str, SwitchPort]:
        """Return the ports for a MAC. Those that are not guarded get what no port is known for."""
        ports = {u: port for u, port in self.flows.wiring.ports.items() if port.switch == switch}
        known = {uuid: port for uuid, port in ports.items() if mac in (port.mac, BROADCAST)}
        return known or {uuid: port for uuid, port in ports.items() if not port.guarded}

    def _tunnel_to(self, name: str) -> Chassis | None:
        """Return a node if it and this one know each other's address and can reach it."""
        node = self._nodes.get(name)
        if node is None or node is self:
            return node
        knows = self.flows.tunnels.get(name) == node.address
        is_known = node.flows.tunnels.get(self.name) == self.address
        return node if knows and is_known and self._linked(self.name, name) else None

    def _is_gateway(self, outer: OuterPort) -> bool:
        """Return whether BFD makes this node a router's gateway: no earlier one answers.

        A node that no other answers takes the fault for its own, unless it is the only gateway.
        """
        if not self.forwards or self.name not in outer.gateways:
            return False
        earlier = outer.gateways[: outer.gateways.index(self.name)]
        is_alone = not any(map(self._is_alive, self.flows.tunnels.keys() - {self.name}))
        return len(outer.gateways) == 1 or not (is_alone or any(map(self._is_alive, earlier)))

    def _is_alive(self, name: str) -> bool:
        node = self._tunnel_to(name)
        return node is not None and node.forwards

    def _translated(self, outer: OuterPort, datagram: Datagram) -> Iterator[Datagram]:
        """Yield what a packet for a floating IP may become: a balancer chooses any backend."""
        for external, internal in outer.floating:
            if external == datagram.destination:
                yield replace(datagram, destination=internal)
        frontend = datagram.destination, datagram.protocol, datagram.port
        for balancer in outer.balancers:
            is_called = (balancer.address, balancer.protocol, balancer.port) == frontend
            for backend in balancer.backends if is_called else ():
                if not balancer.check_s or self.flows.claims.get(backend.port, Claim()).answers:
                    address = bare_address(backend.address)
                    yield replace(datagram, destination=address, port=balancer.target_port)

    def _route(self, router: LogicalRouter, datagram: Datagram) -> set[Place]:
        uuid = port_behind(self.flows.wiring, router, datagram.destination)
        if uuid is None:
            return set()
        port = self.flows.wiring.ports[uuid]
        return self._switch(port.switch, Packet(port.mac, datagram=datagram))

    def _switch(self, switch: str, packet: Packet) -> set[Place]:
        places: set[Place] = set()
        for uuid, target in self._targets(switch, packet.to).items():
            claim = self.flows.claims.get(uuid, Claim())
            port_key = None if packet.to == BROADCAST else target.key
            for node in map(self._tunnel_to, (claim.node, claim.additional)):
                if node is not None:
                    places |= node._deliver(
                        self.flows.wiring.switches[switch].key, port_key, packet
                    )
        return places

    def _passes(self, uuid: str, packet: Packet, *, inbound: bool) -> bool:
        wiring, datagram = self.flows.wiring, packet.datagram
        return datagram is None or passes_filters(wiring, uuid, datagram, inbound=inbound)

    def _deliver(self, switch_key: int, port_key: int | None, packet: Packet) -> set[Place]:
        places = set()
        for uuid in self.active_ports():
            port, switch = self._rows(uuid)
            is_allowed = not port.guarded or packet.to in (port.mac, BROADCAST)
            if switch.key == switch_key and port_key in (None, port.key) and is_allowed:
                places.add(Place(self.name, uuid))
        return {place for place in places if self._passes(place.port, packet, inbound=True)}

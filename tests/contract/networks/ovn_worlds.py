"""The worlds that OVN's contract is tested in, with the same levers on each.

A world has the replicas ``REPLICAS``, and the nodes of ``TUNNELS`` that a test has started.
"""

from __future__ import annotations

import asyncio
import contextlib
import shutil
from collections.abc import AsyncIterator, Mapping
from pathlib import Path
from typing import Protocol

from msgspec.structs import replace

from controlplane.crypto import pki
from controlplane.features.ovn.central import SOUTH_FILE
from controlplane.features.ovn.databases import OvnDatabases
from controlplane.features.ovn.ovsdb import Connection
from controlplane.features.ovn.port import Databases
from controlplane.features.ovn.programs import Programs
from controlplane.features.ovn.settings import OvnSettings
from controlplane.features.ovn.simulated import COPY_PORT, OvnTimes, SimulatedOvn
from controlplane.features.ovn.simulated_nodes import Lease, Packet, Place
from controlplane.features.ovn.wiring import SwitchPort
from shared.parts.firewall import IpProtocol
from shared.relay.credentials import TlsFiles
from shared.runtime.clock import SystemClock
from shared.text.machine_addresses import in_url
from shared.transport.tls import Identity, ProcessRole
from tests.contract.networks.dummy_node import DummyNode
from tests.integration.replica_process import free_ports

REPLICAS = ("r1", "r2")
TUNNELS = {"n1": "192.0.2.1", "n2": "192.0.2.2", "n3": "192.0.2.3"}


class World(Protocol):
    replicas: Mapping[str, Databases]

    def source(self, replica: str) -> str:
        """Return the ``host:port`` from which others copy while a replica serves."""
        ...

    async def is_open(self, replica: str) -> bool:
        """Return whether nodes can connect to a replica."""
        ...

    def damage_copy(self, replica: str) -> None:
        """Make the copy of a replica that runs nothing unreadable."""
        ...

    async def start_node(self, node: str) -> None:
        """Start a node, which follows whichever replica serves."""
        ...

    async def cut_off(self, node: str) -> None:
        """Part a node from all replicas. Its tunnels go on."""
        ...

    async def reconnect(self, node: str) -> None: ...

    async def plug(self, place: Place) -> None:
        """Make a tap. As the destination of a migration, it has no guest before ``arrive``."""
        ...

    async def arrive(self, place: Place, nic: SwitchPort) -> None:
        """Have a guest announce itself at a tap, as it does after a migration."""
        ...

    async def unplug(self, place: Place) -> None: ...

    async def send(self, place: Place, nic: SwitchPort, packet: Packet) -> set[Place]:
        """Return the taps that get a packet of the guest with ``nic`` at a tap."""
        ...

    async def dhcp(self, place: Place, nic: SwitchPort) -> Lease | None:
        """Return what DHCP answers the guest at a tap; None for silence."""
        ...


class SimulatedWorld:
    """The model of OVN, in a hurry."""

    def __init__(self) -> None:
        self._ovn = SimulatedOvn(times=OvnTimes(follow_s=0.002, start_s=0.0, write_s=0.0))
        self._databases = {name: self._ovn.add_replica(name) for name in REPLICAS}
        self._taps: dict[str, dict[str, bool]] = {node: {} for node in TUNNELS}
        self.replicas: Mapping[str, Databases] = self._databases

    def source(self, replica: str) -> str:
        return f"{replica}:{COPY_PORT}"

    async def is_open(self, replica: str) -> bool:
        return self._databases[replica].is_serving

    def damage_copy(self, replica: str) -> None:
        self._databases[replica].lose_copy()

    async def start_node(self, node: str) -> None:
        self._ovn.add_node(node, TUNNELS[node], lambda: self._taps[node])

    async def cut_off(self, node: str) -> None:
        self._ovn.nodes[node].follows = False

    async def reconnect(self, node: str) -> None:
        self._ovn.nodes[node].follows = True

    async def plug(self, place: Place) -> None:
        port = self._ovn.nodes[place.node].flows.wiring.ports.get(place.port)
        self._taps[place.node][place.port] = port is None or place.node not in port.nodes[1:]

    async def arrive(self, place: Place, nic: SwitchPort) -> None:
        self._taps[place.node][place.port] = True

    async def unplug(self, place: Place) -> None:
        del self._taps[place.node][place.port]

    async def send(self, place: Place, nic: SwitchPort, packet: Packet) -> set[Place]:
        packet = replace(packet, mac=packet.mac or nic.mac, address=packet.address or nic.address)
        return self._ovn.nodes[place.node].send(place.port, packet)

    async def dhcp(self, place: Place, nic: SwitchPort) -> Lease | None:
        return self._ovn.nodes[place.node].dhcp(place.port)


class RealWorld:
    """Debian's OVN, with the certificates of a cell. Replicas listen at ``address``."""

    def __init__(self, folder: Path, address: str = "127.0.0.1") -> None:
        self.folder = folder
        self.address = address
        self.nodes: dict[str, DummyNode] = {}
        now = SystemClock().now()
        self._ca = pki.make_authority("replicas", pki.new_key(), now)
        self._agents_ca = pki.make_authority("agents", pki.new_key(), now)
        (folder / "ca.crt").write_bytes(self._ca.certificate_pem())
        ports = iter(free_ports(2 * len(REPLICAS)))
        self.settings = {
            name: OvnSettings(nodes_port=next(ports), copy_port=next(ports)) for name in REPLICAS
        }
        self.replicas: dict[str, Databases] = {name: self.databases(name) for name in REPLICAS}

    def databases(self, replica: str, programs: Programs | None = None) -> OvnDatabases:
        return OvnDatabases(
            self.files(replica),
            self.address,
            self.settings[replica],
            self.certify(ProcessRole.REPLICA, replica),
            self._agents_ca.certificate_pem(),
            SystemClock(),
            programs,
        )

    def files(self, replica: str) -> Path:
        """Return a replica's folder: too long for a socket's path, with OVSDB's separators."""
        return self.folder / replica / ("long, and: " * 10) / "ovn"

    @contextlib.asynccontextmanager
    async def client(self, replica: str, socket: str) -> AsyncIterator[Connection]:
        """Connect to a socket in a replica's folder, as an administrator's ovn-nbctl does."""
        link = self.folder / "link"
        link.unlink(missing_ok=True)
        link.symlink_to(self.files(replica))
        connection = Connection(socket, *await asyncio.open_unix_connection(link / socket))
        try:
            yield connection
        finally:
            await connection.close()

    def certify(self, role: ProcessRole, name: str, enrolment: int = 0) -> TlsFiles:
        authority, key = self._ca if role is ProcessRole.REPLICA else self._agents_ca, pki.new_key()
        identity = Identity("cell00", role, name)
        now = SystemClock().now()
        certificate = pki.issue(authority, identity, (), key.public_key(), now, enrolment=enrolment)
        both = self.folder / f"{name}-{enrolment}.pem"
        both.write_bytes(pki.key_pem(key) + certificate)
        return TlsFiles(str(self.folder / "ca.crt"), str(both), str(both))

    def source(self, replica: str) -> str:
        return f"{in_url(self.address)}:{self.settings[replica].copy_port}"

    async def is_open(self, replica: str) -> bool:
        try:
            _, writer = await asyncio.open_connection(
                self.address, self.settings[replica].nodes_port
            )
        except ConnectionRefusedError:
            return False
        writer.close()
        return True

    def damage_copy(self, replica: str) -> None:
        (self.files(replica) / SOUTH_FILE).write_bytes(b"\x00damaged" * 100)

    async def start_node(self, node: str, hostname: str = "") -> None:
        tls = self.certify(ProcessRole.AGENT, node)
        self.nodes[node] = DummyNode(self.folder / node, node, TUNNELS[node], tls)
        await self.nodes[node].start(self._remotes(), hostname or node, TUNNELS.values())

    async def cut_off(self, node: str) -> None:
        await self.nodes[node].set_remotes(())

    async def reconnect(self, node: str) -> None:
        await self.nodes[node].set_remotes(self._remotes())

    async def plug(self, place: Place) -> None:
        await self.nodes[place.node].plug(place.port)

    async def arrive(self, place: Place, nic: SwitchPort) -> None:
        await self.nodes[place.node].announce(place.port, nic.mac)

    async def unplug(self, place: Place) -> None:
        await self.nodes[place.node].unplug(place.port)

    async def send(self, place: Place, nic: SwitchPort, packet: Packet) -> set[Place]:
        fields, sender = _flow_of(nic, packet), self.nodes[place.node]
        local, tunnels = await sender.from_tap(place.port, fields)
        places = {Place(place.node, port) for port in local}
        for address, header in tunnels:
            for node in (each for each in self.nodes.values() if each.address == address):
                ports = await node.from_tunnel(sender.address, header, fields)
                places |= {Place(node.name, port) for port in ports}
        return places

    async def dhcp(self, place: Place, nic: SwitchPort) -> Lease | None:
        return await self.nodes[place.node].dhcp(place.port, nic.mac)

    def _remotes(self) -> list[str]:
        return [f"ssl:{in_url(self.address)}:{each.nodes_port}" for each in self.settings.values()]


def _flow_of(nic: SwitchPort, packet: Packet) -> str:
    """Return a packet in Open vSwitch's notation."""
    mac, datagram = packet.mac or nic.mac, packet.datagram
    frame = f"dl_src={mac},dl_dst={packet.to}"
    if datagram is None:
        sender = f"arp_sha={mac},arp_spa={packet.address or nic.address}"
        return f"arp,{frame},arp_op=2,{sender},arp_tpa=10.0.0.254"
    ports = "{0},{0}_src={1.source_port},{0}_dst={1.port}"
    transport = {
        IpProtocol.TCP: ports.format("tcp", datagram)
        + ",tcp_flags="
        + ("ack", "syn")[datagram.opens],
        IpProtocol.UDP: ports.format("udp", datagram),
        IpProtocol.PING: "icmp,icmp_type=8",
        IpProtocol.ICMP: "icmp,icmp_type=13",
        IpProtocol.VRRP: "ip,nw_proto=112",
        IpProtocol.ESP: "ip,nw_proto=50",
    }[datagram.protocol]
    return f"{transport},{frame},nw_src={datagram.source},nw_dst={datagram.destination},nw_ttl=64"


@contextlib.asynccontextmanager
async def real_world(folder: Path, address: str = "127.0.0.1") -> AsyncIterator[RealWorld]:
    assert shutil.which("ovn-controller"), "./dev installs OVN"
    world = RealWorld(folder, address)
    try:
        yield world
    finally:
        for node in world.nodes.values():
            await node.close()

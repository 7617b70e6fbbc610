"""Checks the path to another node through the migration network, without privileges.

Fault texts name no nodes or addresses, since tenants read them in the errors of operations.
"""

from __future__ import annotations

import asyncio
import errno
import fcntl
import ipaddress
import socket
import struct

from agent.relay.reach import reach
from shared.errors import NodeUnreachable
from shared.journals.fencing import Reached
from shared.messages.queries import MigrationPath, PathCheck, PathTest
from shared.runtime.local_addresses import device_with
from shared.text.addresses import host_and_port

# Linux answers one datagram a second to the same sender, after a burst of six.
DATAGRAM_LIMIT_S = 1.0
FULL_DATAGRAMS, SMALL_DATAGRAMS = 3, 2
_PACKET_BYTES_MAX = 65535
_SIOCGIFMTU, _IFREQ = 0x8921, struct.Struct("16si20x")
# By family: the bytes of the IP and UDP headers, and the level and number of IP_MTU_DISCOVER.
_FAMILIES = {
    socket.AF_INET: (28, socket.IPPROTO_IP, 10),
    socket.AF_INET6: (48, socket.IPPROTO_IPV6, 23),
}
_NEVER_FRAGMENT = 2


async def check_path(path: MigrationPath, test: PathTest) -> PathCheck:
    """Implement ``Relays.check_path``."""
    try:
        if fault := _route_fault(path):
            return PathCheck(fault=fault)
        if test is PathTest.ROUTE:
            return PathCheck()
        if await reach(path.relay) is not Reached.ACCEPTS:
            if await reach(path.ordinary_relay) is not Reached.ACCEPTS:
                return PathCheck(unchecked="the other node accepts no connection on either network")
            # Again: its agent may have started between the two attempts.
            if await reach(path.relay) is not Reached.ACCEPTS:
                return PathCheck(fault="the other node answers only at its ordinary address")
        return await _check_mtu(path) if test is PathTest.MTU else PathCheck()
    except (OSError, NodeUnreachable):
        return PathCheck(unchecked="the node cannot probe the network")


def _socket_for(path: MigrationPath) -> socket.socket:
    family = socket.AF_INET6 if ":" in path.remote else socket.AF_INET
    return socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)


def _route_fault(path: MigrationPath) -> str:
    """Return why packets would not leave from the migration address; empty if they would.

    QEMU cannot be given a source address. While the interface is down, the default route would
    take its packets through the ordinary network.
    """
    if (":" in path.local) != (":" in path.remote):
        return "one node's migration address is IPv4, and the other's IPv6"
    with _socket_for(path) as probe:
        try:
            probe.connect(host_and_port(path.relay))  # chooses a route, and sends nothing
        except OSError:
            return "there is no route to the other node's migration address"
        if ipaddress.ip_address(probe.getsockname()[0]) != ipaddress.ip_address(path.local):
            return "the route to the other node does not leave from the migration address"
    return ""


async def _check_mtu(path: MigrationPath) -> PathCheck:
    """Send datagrams to a closed port: the other kernel's refusal proves that one has arrived."""
    with _socket_for(path) as probe:
        header_bytes, level, option = _FAMILIES[probe.family]
        probe.setsockopt(level, option, _NEVER_FRAGMENT)
        probe.connect(host_and_port(path.relay))
        device = device_with(ipaddress.ip_address(path.local)) or ""
        _, mtu = _IFREQ.unpack(fcntl.ioctl(probe, _SIOCGIFMTU, _IFREQ.pack(device.encode(), 0)))
        fault = PathCheck(fault=f"packets of its full MTU, {mtu} bytes, do not arrive")
        try:
            if await _arrives(probe, min(mtu, _PACKET_BYTES_MAX) - header_bytes, FULL_DATAGRAMS):
                return PathCheck()
        except OSError as error:
            if error.errno != errno.EMSGSIZE:  # from a router with a smaller MTU
                raise
            return fault
        if await _arrives(probe, 1, SMALL_DATAGRAMS):
            return fault
    return PathCheck(unchecked="a firewall drops UDP to the relay's port, or the ICMP answers")


async def _arrives(probe: socket.socket, size_bytes: int, attempts: int) -> bool:
    for _ in range(attempts):
        try:
            probe.send(bytes(size_bytes))
            async with asyncio.timeout(DATAGRAM_LIMIT_S):
                await asyncio.get_running_loop().sock_recv(probe, 1)
        except ConnectionRefusedError:
            return True
        except TimeoutError:
            continue
        except OSError as error:
            if error.errno != errno.ENOBUFS:  # A virtual cable reports that it has dropped one.
                raise
    return False

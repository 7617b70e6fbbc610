"""Reads the subnets that a node uses: those of its routes, and of libvirt networks by other tools.

Every function blocks and runs in a thread of the driver.
"""

from __future__ import annotations

import ipaddress
import logging
import sys
from collections.abc import Iterator
from pathlib import Path

import libvirt
from lxml import etree

from agent.hypervisor.network_names import NAT_BRIDGE, NAT_NAME
from agent.libvirt.removed import NETWORK, unless_removed
from agent.libvirt.settings import LibvirtSettings
from shared.parts.attachments import UsedSubnet, clashing

# The subnets are stored in the node's record. A router with thousands of routes is a bad place for
# VMs.
SUBNETS_MAX = 64
# 500 routes: the kernel pads each line to 128 bytes.
_ROUTES_BYTES_MAX = 64 * 1024
_GATEWAY_FLAG = 0x2

_log = logging.getLogger("agent.libvirt.subnets")


def read_networks(
    connection: libvirt.virConnect,
) -> list[tuple[libvirt.virNetwork, etree._Element, bool]]:
    """Return libvirt's networks, each with its XML and whether it is active."""
    found = []
    for network in connection.listAllNetworks():
        with unless_removed(NETWORK):
            found.append((network, etree.fromstring(network.XMLDesc(0)), bool(network.isActive())))
    return found


def read_subnets(
    connection: libvirt.virConnect, settings: LibvirtSettings
) -> tuple[UsedSubnet, ...]:
    """Return the IPv4 subnets that the node uses, except those of its NAT networks for VMs.

    A subnet that overlaps with an existing NAT network is left out, since it evidently does no
    harm.
    """
    bridges: dict[str, str] = {}
    ours: list[str] = []
    found: list[UsedSubnet] = []
    for network, root, active in read_networks(connection):
        if network.name().startswith(NAT_NAME):
            ours += [str(subnet.network) for subnet in subnets_of(root) if active]
            continue
        user = f"libvirt's network {network.name()!r}"
        bridge = root.find("./bridge")
        if bridge is not None and active:
            bridges[bridge.get("name", "")] = user
        found += [
            UsedSubnet(subnet=str(subnet.network), user=user, active=active)
            for subnet in subnets_of(root)
        ]
    for device, subnet, routed in _routes(settings.route_file):
        if device not in bridges and not device.startswith(NAT_BRIDGE):
            found.append(UsedSubnet(subnet=str(subnet), user=device, routed=routed))
    harmful = {each for each in found if not any(clashing(subnet, (each,)) for subnet in ours)}
    # Directly connected subnets come first.
    in_order = sorted(harmful, key=lambda each: (each.routed, each.subnet, each.user))
    return tuple(in_order[:SUBNETS_MAX])


def subnets_of(network: etree._Element) -> Iterator[ipaddress.IPv4Interface]:
    """Yield the node's IPv4 addresses in a libvirt network."""
    for ip in network.iterfind("./ip"):
        if ip.get("family", "ipv4") == "ipv4":
            prefix = ip.get("prefix") or ip.get("netmask") or "32"
            yield ipaddress.IPv4Interface(f"{ip.get('address')}/{prefix}")


def _routes(path: Path) -> Iterator[tuple[str, ipaddress.IPv4Network, bool]]:
    """Yield device, destination and whether it is behind a router; leaves out the default route."""
    try:
        with path.open() as file:
            lines = file.read(_ROUTES_BYTES_MAX).splitlines()[1:]
    except OSError as error:
        _log.warning("the node's routes cannot be read: %s", error)
        return
    for line in lines:
        fields = line.split()
        if len(fields) < 8:
            continue
        destination, mask = (_address(fields[column]) for column in (1, 7))
        subnet = ipaddress.IPv4Network(f"{destination}/{mask}")
        if subnet.prefixlen:
            yield fields[0], subnet, bool(int(fields[3], 16) & _GATEWAY_FLAG)


def _address(text: str) -> ipaddress.IPv4Address:
    """Return an address that the kernel wrote as a number in the machine's byte order."""
    return ipaddress.IPv4Address(int(text, 16).to_bytes(4, sys.byteorder))

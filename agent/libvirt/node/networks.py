"""Provides the bridges, anti-spoofing filters and NAT networks that guests' NICs need.

Every function blocks and runs in a thread of the driver.
"""

from __future__ import annotations

import contextlib
import ipaddress
import logging
import socket
import struct
import threading
from collections.abc import Collection, Iterator
from pathlib import Path

import libvirt
from lxml import etree

from agent.hypervisor.network_names import NAT_BRIDGE, NAT_NAME, nat_bridge
from agent.libvirt.domains.hung import would_block, xml_of
from agent.libvirt.domains.internal import guest_domains
from agent.libvirt.domains.lifecycle import metadata_of
from agent.libvirt.node.subnets import read_networks, read_subnets, subnets_of
from agent.libvirt.removed import DOMAIN, unless_removed
from agent.libvirt.settings import LibvirtSettings
from agent.libvirt.xml.nwfilter import BY_MAC, FILTERS, filter_xml
from shared.errors import HypervisorError
from shared.parts.attachments import BridgeFacts, NatFacts, Port, bare_address, clashing
from shared.parts.ovn import INTEGRATION_BRIDGE
from shared.text.trunks import DEFAULT_VLAN

# libvirt supports VLANs on Linux bridges from this release on (libvirt's news of 11.0.0).
VLANS_SINCE = 11_000_000
_DHCP_SERVER_PORT = 67

_log = logging.getLogger("agent.libvirt.networks")


def read_bridges(connection: libvirt.virConnect, settings: LibvirtSettings) -> list[BridgeFacts]:
    """Return the node's bridges, sorted, except those that libvirt or the agent creates."""
    able = connection.getLibVersion() >= VLANS_SINCE
    return [
        BridgeFacts(
            name=path.parent.name,
            vlans=able and not vlan_fault(path.parent, is_trunk=False),
            trunks=able and not vlan_fault(path.parent, is_trunk=True),
        )
        for path in sorted(settings.network_dir.glob("*/bridge"))
        if not path.parent.name.startswith(("virbr", NAT_BRIDGE))
    ]


def ensure_filters(connection: libvirt.virConnect) -> None:
    """Define the anti-spoofing filters; a node that cannot logs it once.

    The start of a guest that needs one then fails with libvirt's message.
    """
    try:
        # The other filters refer to this one.
        for name in (BY_MAC, *(each for each in FILTERS if each != BY_MAC)):
            with contextlib.suppress(libvirt.libvirtError):
                if _is_same(connection.nwfilterLookupByName(name).XMLDesc(0), filter_xml(name)):
                    continue
            connection.nwfilterDefineXML(filter_xml(name))
    except libvirt.libvirtError as error:
        _log.warning("anti-spoofing filters cannot be defined on this node: %s", error)


class NodeNetworks:
    """Finds the bridges for guests' NICs, and creates and removes NAT networks.

    A network is created when a domain that uses it is defined, and removed once unused, in another
    thread.
    """

    def __init__(self, settings: LibvirtSettings) -> None:
        self._settings = settings
        self._lock = threading.Lock()
        self._made_for: set[str] = set()

    def bridge_of(self, connection: libvirt.virConnect, port: Port) -> str:
        """Return the bridge for a port; creates its NAT network if it has one.

        Raises HypervisorError.
        """
        if port.ovn is not None and self._settings.ovn is not None:
            return INTEGRATION_BRIDGE
        if port.ovn is not None:
            raise HypervisorError(f"this node has no OVN for network {port.network!r}")
        if port.nat is not None:
            with self._lock:
                self._made_for.add(f"{NAT_NAME}{port.network}")
            return _ensure_nat(connection, self._settings, port, port.nat)
        bridge = port.bridge or self._settings.networks.get(port.network, "")
        if not bridge or not (self._settings.network_dir / bridge / "bridge").is_dir():
            raise HypervisorError(f"this node has no bridge for network {port.network!r}")
        # libvirt sets the tags on any bridge, without an error.
        device, is_trunk = self._settings.network_dir / bridge, port.trunk is not None
        if (is_trunk or port.vlan is not None) and (fault := vlan_fault(device, is_trunk=is_trunk)):
            raise HypervisorError(f"this node cannot connect network {port.network!r}: {fault}")
        return bridge

    def is_stopped(self, bridge: str) -> bool:
        """Return whether a bridge is missing that ``bridge_of`` would create; needs no libvirt."""
        return bridge.startswith(NAT_BRIDGE) and not (self._settings.network_dir / bridge).exists()

    def begin_removal(self) -> None:
        """Protect the networks that are created from now on from ``remove_unused``."""
        with self._lock:
            self._made_for.clear()

    def remove_unused(self, connection: libvirt.virConnect, wanted: Collection[str]) -> None:
        """Remove the NAT networks that are neither ``wanted`` nor used by a domain."""
        for network in connection.listAllNetworks():
            name = network.name()
            if not name.startswith(NAT_NAME) or name.removeprefix(NAT_NAME) in wanted:
                continue
            bridge = nat_bridge(name.removeprefix(NAT_NAME))
            if etree.fromstring(network.XMLDesc(0)).find(f"./bridge[@name='{bridge}']") is None:
                continue  # another tool created it under this name
            with self._lock:
                if name not in self._made_for and not self._is_used(connection, name, bridge):
                    _remove(network)

    def _is_used(self, connection: libvirt.virConnect, name: str, bridge: str) -> bool:
        """Return whether a running guest is connected to a network, or any domain names it."""
        members = self._settings.network_dir.glob(f"{bridge}/brif/*")
        if any(member.name != f"{bridge}-nic" for member in members):
            return True
        for domain in guest_domains(connection):
            if would_block(domain):
                return True  # it may use the network
            root = etree.fromstring(xml_of(domain, libvirt.VIR_DOMAIN_XML_INACTIVE))
            for source in root.iterfind("./devices/interface/source"):
                if source.get("network") == name or source.get("bridge") == bridge:
                    return True
        return False


def _ensure_nat(
    connection: libvirt.virConnect, settings: LibvirtSettings, port: Port, nat: NatFacts
) -> str:
    """Create and start a NAT network, and reserve the port's address in its DHCP server."""
    bridge = nat_bridge(port.network)
    name = f"{NAT_NAME}{port.network}"
    _remove_conflicting(connection, name, nat)
    try:
        network = connection.networkLookupByName(name)
    except libvirt.libvirtError as error:
        if error.get_error_code() != libvirt.VIR_ERR_NO_NETWORK:
            raise
        _check_subnet(connection, settings, port.network, nat, is_there=False)
        network = connection.networkDefineXML(_nat_xml(name, bridge, nat))
    if not network.isActive():
        _check_subnet(connection, settings, port.network, nat, is_there=True)
        network.create()
    if port.address is not None:
        _reserve(connection, network, port, bare_address(port.address))
    return bridge


def _check_subnet(
    connection: libvirt.virConnect,
    settings: LibvirtSettings,
    network: str,
    nat: NatFacts,
    *,
    is_there: bool,
) -> None:
    """Raise HypervisorError where the subnet conflicts with the node's routes or with libvirt."""
    active = (subnet for subnet in read_subnets(connection, settings) if subnet.active)
    used = clashing(nat.subnet, active, is_there=is_there)
    if used is not None:
        raise HypervisorError(
            f"network {network!r} ({nat.subnet}) cannot be created here: the node already uses "
            f"{used.subnet} ({used.user}): create a network with another subnet"
        )


def _remove_conflicting(connection: libvirt.virConnect, name: str, nat: NatFacts) -> None:
    """Remove old NAT networks that conflict with this one.

    Existing networks never overlap, so these belong to deleted ones.
    """
    wanted = ipaddress.ip_interface(f"{nat.gateway}/{ipaddress.ip_network(nat.subnet).prefixlen}")
    for network, root, _ in read_networks(connection):
        there, bridge = next(subnets_of(root), None), root.find("./bridge")
        ours = nat_bridge(network.name().removeprefix(NAT_NAME))
        if there is None or bridge is None or bridge.get("name") != ours:
            continue
        if network.name() == name and there == wanted:
            continue
        if network.name() == name or there.network.overlaps(wanted.network):
            if user := _released_on(connection, network.name(), ours):
                raise HypervisorError(
                    f"domain {user!r}, which was released, still uses libvirt's network "
                    f"{network.name()!r} ({there}) here: create a network with another name and "
                    "subnet, or undefine that domain"
                )
            _remove(network)


def _released_on(
    connection: libvirt.virConnect, name: str, bridge: str, mac: str | None = None
) -> str:
    """Return the name of a domain of others that uses a NAT network, with a MAC if one is given;
    empty if none does.
    """
    for domain in guest_domains(connection):
        interfaces = []
        with unless_removed(DOMAIN):
            if metadata_of(domain) is None and not would_block(domain):
                root = etree.fromstring(xml_of(domain, libvirt.VIR_DOMAIN_XML_INACTIVE))
                interfaces = root.findall("./devices/interface")
        for interface in interfaces:
            source, own = interface.find("source"), interface.find("mac")
            if source is None or (source.get("network") != name and source.get("bridge") != bridge):
                continue
            if mac is None or (own is not None and own.get("address") == mac):
                return str(domain.name())
    return ""


def _remove(network: libvirt.virNetwork) -> None:
    _log.info("network %s is removed: no VM on this node uses it", network.name())
    if network.isActive():
        network.destroy()
    network.undefine()


def _reserve(
    connection: libvirt.virConnect, network: libvirt.virNetwork, port: Port, address: str
) -> None:
    """Reserve a port's address in the network's DHCP server.

    Raises HypervisorError if a domain that was released has it.
    """
    mac = port.mac
    flags = libvirt.VIR_NETWORK_UPDATE_AFFECT_LIVE | libvirt.VIR_NETWORK_UPDATE_AFFECT_CONFIG
    section = libvirt.VIR_NETWORK_SECTION_IP_DHCP_HOST
    for known_mac, known_address in _reserved(network):
        if (known_mac, known_address) == (mac, address):
            return
        if mac == known_mac or address == known_address:
            bridge = nat_bridge(port.network)
            if mac != known_mac and (
                user := _released_on(connection, network.name(), bridge, known_mac)
            ):
                raise HypervisorError(
                    f"domain {user!r}, which was released, has the address {address} in network "
                    f"{port.network!r} here: give the VM another one"
                )
            if port.nat is not None:
                _release_lease(bridge, port.nat.gateway, known_mac, known_address)
            stale = _host_xml(known_mac, known_address)
            network.update(libvirt.VIR_NETWORK_UPDATE_COMMAND_DELETE, section, -1, stale, flags)
    entry = _host_xml(mac, address)
    network.update(libvirt.VIR_NETWORK_UPDATE_COMMAND_ADD_LAST, section, -1, entry, flags)


def _release_lease(bridge: str, server: str, mac: str, address: str) -> None:
    """Send a DHCPRELEASE for a NIC that is gone; libvirt has no call for that.

    Otherwise dnsmasq refuses the address to its next owner until the lease expires, in an hour.
    """
    try:
        client, hardware = socket.inet_aton(address), bytes.fromhex(mac.replace(":", ""))
        # RFC 2131: a request from an Ethernet address; then the cookie, the type and the server.
        header = struct.pack("!3B9x4s12x16s192x", 1, 1, len(hardware), client, hardware)
        options = bytes((99, 130, 83, 99, 53, 1, 7, 54, 4, *socket.inet_aton(server), 255))
        with socket.socket(type=socket.SOCK_DGRAM) as sender:
            sender.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, bridge.encode())
            sender.sendto(header + options, (server, _DHCP_SERVER_PORT))
    except OSError as error:
        _log.warning("the DHCP lease of %s cannot be released: %s", address, error)


def _reserved(network: libvirt.virNetwork) -> Iterator[tuple[str, str]]:
    for entry in etree.fromstring(network.XMLDesc(0)).iterfind("./ip/dhcp/host"):
        yield entry.get("mac", ""), entry.get("ip", "")


def _host_xml(mac: str, address: str) -> str:
    return str(etree.tostring(etree.Element("host", mac=mac, ip=address), encoding="unicode"))


def _nat_xml(name: str, bridge: str, nat: NatFacts) -> str:
    subnet = ipaddress.ip_network(nat.subnet)
    root = etree.Element("network")
    etree.SubElement(root, "name").text = name
    etree.SubElement(root, "forward", mode="nat")
    etree.SubElement(root, "bridge", name=bridge, stp="off", delay="0")
    family = "ipv6" if subnet.version == 6 else "ipv4"
    ip = etree.SubElement(
        root, "ip", family=family, address=nat.gateway, prefix=str(subnet.prefixlen)
    )
    # Without a range: the DHCP server only answers NICs with a reserved address.
    etree.SubElement(ip, "dhcp")
    return str(etree.tostring(root, encoding="unicode"))


def vlan_fault(bridge: Path, *, is_trunk: bool) -> str:
    """Return why a bridge would not limit a tap to its VLANs; empty if it does."""
    with contextlib.suppress(OSError):
        if (bridge / "bridge/vlan_filtering").read_text().strip() == "1":
            # libvirt takes a tap out of VLAN 1, whichever one the bridge has put it in.
            default = int((bridge / "bridge/default_pvid").read_text()) if is_trunk else 0
            leak = f"bridge {bridge.name} adds its default VLAN {default} to every trunk"
            return leak if default > DEFAULT_VLAN else ""
    return f"bridge {bridge.name} does not filter VLANs"


def _is_same(known: str, wanted: str) -> bool:
    """Return whether libvirt already has a filter's rules, which it may format differently."""
    return _rules(known) == _rules(wanted)


def _rules(document: str) -> list[tuple[str, ...]]:
    found = []
    for rule in etree.fromstring(document).iterfind("./rule"):
        matches = [
            f"{each.tag!s}:{name!s}={value!s}" for each in rule for name, value in each.items()
        ]
        found.append((rule.get("action", ""), rule.get("priority", ""), *sorted(matches)))
    return found

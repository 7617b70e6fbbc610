"""Defines the rules of security groups, and their text form, such as ``tcp:22@10.0.0.0/8``."""

from __future__ import annotations

import ipaddress
import re
from typing import Annotated

from msgspec import Meta, Struct

from shared.text.names import Name
from shared.text.open_enum import OpenEnum

# The group of overlay NICs that were given none.
DEFAULT_GROUP = "default"
# A node evaluates up to 800 rules for the first packet of each connection.
RULES_MAX = 100
GROUPS_PER_NIC_MAX = 8
PORT_MAX = 65535
# The multicast groups of VRRP (RFC 5798), by IP version.
VRRP_GROUPS = {4: "224.0.0.18", 6: "ff02::12"}
NO_BRIDGE_FIREWALL = (
    "the node does not filter bridged traffic, which security groups need: set "
    "agent_bridge_firewall, or run systemctl enable --now novacron-bridge-firewall on it"
)
ADOPTED_IS_UNFILTERED = "an adopted domain keeps its own definition, which cannot have groups"
FIRST_GROUP_WAITS = "a NIC gets its first group only when the migration has ended"

GroupNames = Annotated[tuple[Name, ...], Meta(max_length=GROUPS_PER_NIC_MAX)]

_PORTS = re.compile(r"([0-9]{1,9})(?:-([0-9]{1,9}))?")
_GROUP_NAME = re.compile(r"[a-z0-9]([a-z0-9.-]{0,61}[a-z0-9])?")
# Digits and dots alone are a mistyped address, not the name of a group.
_ADDRESS_LIKE = re.compile(r"[0-9.-]+|.*[:/].*")
_FORM = "write PROTOCOL[:PORT[-PORT]][@SUBNET or @GROUP], such as tcp:22@10.0.0.0/8"


class IpProtocol(OpenEnum):
    """ICMP includes ICMPv6, and PING is the echo request of both. VRRP and ESP are new in 0.8."""

    TCP = "tcp"
    UDP = "udp"
    ICMP = "icmp"
    PING = "ping"
    VRRP = "vrrp"
    ESP = "esp"
    ANY = "any"
    UNKNOWN = "unknown"


class FirewallRule(Struct, frozen=True, kw_only=True, gc=False):
    """Allows connections with a peer: one in ``subnet``, a member of ``group``, or else any.

    ``ports`` are the first and last destination port of TCP or UDP; None for all. A rule with an
    UNKNOWN protocol allows nothing.
    """

    protocol: IpProtocol
    ports: tuple[int, int] | None = None
    subnet: str = ""
    group: str = ""

    def __str__(self) -> str:
        text = self.protocol.value
        if self.ports is not None:
            text += ":" + "-".join(map(str, dict.fromkeys(self.ports)))
        peer = self.subnet or self.group
        return f"{text}@{peer}" if peer else text

    def covers_port(self, protocol: IpProtocol, port: int) -> bool:
        """Return whether the rule allows a port for its peers."""
        is_in_range = self.ports is None or self.ports[0] <= port <= self.ports[1]
        return self.protocol in (protocol, IpProtocol.ANY) and is_in_range

    def covers(self, other: FirewallRule) -> bool:
        """Return whether the rule allows all that another one does."""
        is_ping = (self.protocol, other.protocol) == (IpProtocol.ICMP, IpProtocol.PING)
        if self.protocol not in (other.protocol, IpProtocol.ANY) and not is_ping:
            return False
        (first, last), (lowest, highest) = (rule.ports or (1, PORT_MAX) for rule in (self, other))
        return first <= lowest and highest <= last and self._covers_peer(other)

    def _covers_peer(self, other: FirewallRule) -> bool:
        if not (self.subnet and other.subnet):
            return not self.subnet and self.group in ("", other.group)
        ours, theirs = map(ipaddress.ip_network, (self.subnet, other.subnet))
        return theirs[0] in ours and theirs[-1] in ours


ALLOW_ALL = FirewallRule(protocol=IpProtocol.ANY)


class NicFirewall(Struct, frozen=True, kw_only=True, gc=False):
    """The rules of all groups of a NIC on a bridge or NAT network; everything else is dropped.

    ``moved``: the guest is migrating or has migrated since its start, so it has TCP connections
    that its node has not tracked. Their segments pass in both directions of each rule.
    """

    mac: str
    inbound: tuple[FirewallRule, ...]
    outbound: tuple[FirewallRule, ...]
    moved: bool = False


def parse_rule(text: str) -> FirewallRule:
    """Return the rule for a text. Raises ValueError with the cause and the remedy."""
    service, has_peer, peer = text.strip().lower().partition("@")
    word, has_ports, ports = service.partition(":")
    known = [protocol.value for protocol in IpProtocol if protocol is not IpProtocol.UNKNOWN]
    if word == "gre":
        raise ValueError(
            "gre cannot be filtered by itself: allow everything from the tunnel's other end, with "
            f"any@{peer or 'PEER'}"
        )
    if word not in known:
        raise ValueError(f"must begin with {', '.join(known[:-1])} or {known[-1]}: {_FORM}")
    protocol = IpProtocol(word)
    if has_ports and protocol not in (IpProtocol.TCP, IpProtocol.UDP):
        raise ValueError(f"{word} has no ports: only tcp and udp do")
    subnet, group = _parse_peer(peer) if has_peer else ("", "")
    port_range = _parse_ports(ports) if has_ports else None
    return FirewallRule(protocol=protocol, ports=port_range, subnet=subnet, group=group)


def _parse_ports(text: str) -> tuple[int, int] | None:
    found = _PORTS.fullmatch(text)
    if found is None:
        raise ValueError("needs one port or one range, such as tcp:443 or tcp:8000-8080")
    first, last = int(found[1]), int(found[2] or found[1])
    if not 1 <= first <= last <= PORT_MAX:
        raise ValueError(f"ports must be from 1 to {PORT_MAX}, with the lower one first")
    return None if (first, last) == (1, PORT_MAX) else (first, last)


def _parse_peer(text: str) -> tuple[str, str]:
    """Return the subnet and the group, of which one is empty."""
    if not _ADDRESS_LIKE.fullmatch(text):
        if not _GROUP_NAME.fullmatch(text):
            raise ValueError(f"needs a subnet or a group's name after the @: {_FORM}")
        return "", text
    try:
        if "%" in text:
            raise ValueError(text)
        interface = ipaddress.ip_interface(text)
    except ValueError:
        raise ValueError("has no valid subnet after the @, such as 10.0.0.0/8") from None
    if interface.ip != interface.network.network_address:
        raise ValueError(
            f"has host bits set: write {interface.network} for the subnet, or {interface.ip} for "
            "the one address"
        )
    return str(interface.network), ""

"""Builds the libvirt network filter for the security groups and virtual IPs of one NIC. Pure.

libvirt turns these rules into iptables rules, and those against spoofing into ebtables rules, so
neither can override the other. A rule also passes the replies to what it allows. Each packet is
checked against the rules, so removing a rule ends its open connections.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterator

from lxml import etree

from agent.libvirt.xml.nwfilter import add_filters, add_virtual_ips
from shared.parts.attachments import Port
from shared.parts.firewall import VRRP_GROUPS, FirewallRule, IpProtocol, NicFirewall
from shared.runtime.ids import domain_uuid

# Attributes of a rule, then the tag and attributes of its match.
_Rule = tuple[dict[str, str], str, dict[str, str]]

_TAGS = {
    IpProtocol.TCP: {4: "tcp", 6: "tcp-ipv6"},
    IpProtocol.UDP: {4: "udp", 6: "udp-ipv6"},
    IpProtocol.ICMP: {4: "icmp", 6: "icmpv6"},
    IpProtocol.PING: {4: "icmp", 6: "icmpv6"},
    IpProtocol.ESP: {4: "esp", 6: "esp-ipv6"},
    IpProtocol.ANY: {4: "all", 6: "all-ipv6"},
}
# The protocols besides VRRP with which a multicast packet reaches a guest's sockets.
_BESIDE_VRRP = {4: ("udp", "udplite", "icmp"), 6: ("udp-ipv6", "udplite-ipv6", "icmpv6")}
_ECHO_REQUEST, _ECHO_REPLY = {4: "8", 6: "128"}, {4: "0", 6: "129"}
_MSS_OPTION = "2"
# Priorities: libvirt evaluates the lowest first.
_STATEFUL, _LAST = 500, 900
_OPPOSITE = {"in": "out", "out": "in"}
# Multicast listener discovery (130 to 132, 143) and neighbour discovery (133 to 136).
_ICMPV6_TYPES = {"in": (130, 133, 134, 135, 136), "out": (131, 132, 133, 134, 135, 136, 143)}


def nic_filter_xml(name: str, port: Port, firewall: NicFirewall | None) -> str:
    """Return the filter of a NIC; without a ``firewall`` it only prevents spoofing."""
    root = etree.Element("filter", name=name, chain="root")
    # libvirt replaces a filter only by one with the same UUID.
    etree.SubElement(root, "uuid").text = domain_uuid(name)
    add_filters(root, port)
    add_virtual_ips(root, port.mac, port.virtual_ips if port.guarded else ())
    for attributes, tag, match in () if firewall is None else _rules(firewall):
        etree.SubElement(etree.SubElement(root, "rule", attributes), tag, match)
    return str(etree.tostring(root, encoding="unicode"))


def _rules(firewall: NicFirewall) -> Iterator[_Rule]:
    yield from _infrastructure()
    for direction, rules in (("in", firewall.inbound), ("out", firewall.outbound)):
        for rule in rules:
            yield from _allow(rule, direction, moved=firewall.moved)
        yield from _allow_vrrp(rules, direction)
    if firewall.moved:
        # libvirt ignores TCP flags for IPv6. But only SYN and SYN-ACK have the option MSS, and
        # every TCP stack sends it: an attacker who omits it never gets an answer.
        yield _drop(_STATEFUL + 1), "tcp-ipv6", {"option": _MSS_OPTION}
    for tag in _TAGS[IpProtocol.ANY].values():
        yield _drop(_LAST), tag, {}
    # iptables does not see what is below two VLAN tags, and the receiver removes tags of VLAN 0.
    for ethertype in ("vlan", "0x88a8"):
        yield _drop(_LAST), "mac", {"protocolid": ethertype}


def _infrastructure() -> Iterator[_Rule]:
    """Yield what a guest needs to use its network at all; iptables never sees ARP."""
    for tag in _TAGS[IpProtocol.ICMP].values():
        yield _accept("inout"), tag, {"state": "RELATED"}
    yield _accept("out", stateless=True), "udp", {"srcportstart": "68", "dstportstart": "67"}
    yield _accept("out", stateless=True), "udp-ipv6", {"srcportstart": "546", "dstportstart": "547"}
    yield _accept("out", stateless=True), "igmp", {}
    for direction, types in _ICMPV6_TYPES.items():
        for icmp_type in types:
            yield _accept(direction, stateless=True), "icmpv6", {"type": str(icmp_type)}


def _allow(rule: FirewallRule, direction: str, *, moved: bool) -> Iterator[_Rule]:
    """Yield the rules for each address family; none for VRRP, or what bridges cannot express."""
    if rule.group or rule.protocol not in _TAGS:
        return
    for version in (ipaddress.ip_network(rule.subnet).version,) if rule.subnet else (4, 6):
        tag, match = _TAGS[rule.protocol][version], _peer(rule, direction)
        if rule.ports is not None:
            match |= {"dstportstart": str(rule.ports[0]), "dstportend": str(rule.ports[1])}
        if rule.protocol is IpProtocol.PING:
            # libvirt adds no rule for the replies to an ICMP type.
            back = _OPPOSITE[direction]
            reply = {"type": _ECHO_REPLY[version], "state": "ESTABLISHED"}
            yield _accept(back), tag, _peer(rule, back) | reply
            match["type"] = _ECHO_REQUEST[version]
        yield _accept(direction), tag, match
        if moved and rule.protocol in (IpProtocol.TCP, IpProtocol.ANY):
            # This node cannot know which side has opened a connection that began on another one.
            # No connection opens without SYN.
            mirror = _accept(direction, stateless=True) | {"priority": str(_STATEFUL + 2)}
            flags = {"flags": "SYN/NONE"} if version == 4 else {}
            yield mirror, _TAGS[IpProtocol.TCP][version], match | flags


def _allow_vrrp(rules: tuple[FirewallRule, ...], direction: str) -> Iterator[_Rule]:
    """libvirt cannot match the protocol, so allow its multicast group, after all other rules."""
    for version, group in VRRP_GROUPS.items():
        to_group = {"dstipaddr": group}
        # An outbound advertisement goes to the group, whoever its peer is.
        matches = [
            _peer(rule, direction) | to_group if direction == "in" else to_group
            for rule in rules
            if rule.protocol is IpProtocol.VRRP and not rule.group
            if not rule.subnet or ipaddress.ip_network(rule.subnet).version == version
        ]
        for tag in _BESIDE_VRRP[version] if matches else ():
            yield _drop(_LAST - 2) | {"direction": direction}, tag, to_group
        for match in matches:
            accept = _accept(direction) | {"priority": str(_LAST - 1)}
            yield accept, _TAGS[IpProtocol.ANY][version], match


def _peer(rule: FirewallRule, direction: str) -> dict[str, str]:
    if not rule.subnet:
        return {}
    side, subnet = "src" if direction == "in" else "dst", ipaddress.ip_network(rule.subnet)
    return {f"{side}ipaddr": str(subnet.network_address), f"{side}ipmask": str(subnet.prefixlen)}


def _accept(direction: str, *, stateless: bool = False) -> dict[str, str]:
    attributes = {"action": "accept", "direction": direction, "priority": str(_STATEFUL)}
    return attributes | {"statematch": "false"} if stateless else attributes


def _drop(priority: int) -> dict[str, str]:
    return {"action": "drop", "direction": "inout", "priority": str(priority)}

"""Renders a security group as OVN's port groups and ACLs. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from controlplane.features.ovn.rows import RowSet, map_of, row_uuid
from controlplane.features.ovn.wiring import Filter
from shared.parts.firewall import VRRP_GROUPS, FirewallRule, IpProtocol

HEALTH_CHECK_MAC = "02:6e:63:00:00:02"

_ALLOW, _DROP = 1002, 1001
_INBOUND, _OUTBOUND = "to-lport", "from-lport"
_PORT_FIELD = {_INBOUND: "outport", _OUTBOUND: "inport"}
# Before the load balancer, an ACL would see its address in a connection's first packet, and the
# backend's in all others.
_OPTIONS = {_INBOUND: map_of({}), _OUTBOUND: map_of({"apply-after-lb": "true"})}
_PROTOCOLS = {
    IpProtocol.TCP: "tcp",
    IpProtocol.UDP: "udp",
    IpProtocol.ICMP: "icmp",
    IpProtocol.PING: "(icmp4.type == 8 || icmp6.type == 128)",
    IpProtocol.VRRP: "ip.proto == 112",
    IpProtocol.ESP: "ip.proto == 50",
    IpProtocol.ANY: "ip",
}
_TO_VRRP_GROUP = f"ip.proto == 112 && (ip4.dst == {VRRP_GROUPS[4]} || ip6.dst == {VRRP_GROUPS[6]})"
# OVN lets the other direction of these two pass by itself.
_DHCP_REQUEST = "ip4.dst == 255.255.255.255 && udp.src == 68 && udp.dst == 67"
_HEALTH_CHECK_REPLY = f"eth.dst == {HEALTH_CHECK_MAC} && (tcp || icmp4)"
_WITHOUT_SYN = "tcp.flags == 0/0x2"

# Direction, priority, what it matches besides the port, and action.
_Acl = tuple[str, int, str, str]


def add_filter(rows: RowSet, key: str, group: Filter) -> None:
    _add_port_group(rows, _name_of(key), group.members, _acls(group))
    if group.moved:
        _add_port_group(rows, f"{_name_of(key)}_moved", group.moved, _mirrored_acls(group))


def _acls(group: Filter) -> Iterator[_Acl]:
    yield _OUTBOUND, _ALLOW, _DHCP_REQUEST, "allow"
    yield _OUTBOUND, _ALLOW, _HEALTH_CHECK_REPLY, "allow"
    if any(rule.protocol is IpProtocol.VRRP for rule in group.outbound):
        yield _OUTBOUND, _ALLOW, _TO_VRRP_GROUP, "allow-related"  # whoever the rule's peer is
    for direction, rules, peer in (
        (_INBOUND, group.inbound, "src"),
        (_OUTBOUND, group.outbound, "dst"),
    ):
        yield direction, _DROP, "ip", "drop"
        for rule in rules:
            if rule.protocol in _PROTOCOLS:
                terms = (_PROTOCOLS[rule.protocol], *_terms(rule, peer, "dst"))
                yield direction, _ALLOW, " && ".join(terms), "allow-related"


def _mirrored_acls(group: Filter) -> Iterator[_Acl]:
    """Yield ACLs for the replies of connections that began on another node.

    To this node, the first of them looks like a new connection in the opposite direction.
    """
    for direction, rules, peer in (
        (_OUTBOUND, group.inbound, "dst"),
        (_INBOUND, group.outbound, "src"),
    ):
        for rule in rules:
            if rule.protocol in (IpProtocol.TCP, IpProtocol.ANY):
                terms = (_WITHOUT_SYN, *_terms(rule, peer, "src"))
                yield direction, _ALLOW, " && ".join(terms), "allow-related"


def _terms(rule: FirewallRule, peer_end: str, port_end: str) -> Iterator[str]:
    """Yield the conditions for a rule's ports and peer, each at the packet's ``src`` or ``dst``."""
    if rule.ports is not None:
        field, (first, last) = f"{rule.protocol.value}.{port_end}", rule.ports
        yield f"{field} == {first}" if first == last else f"{first} <= {field} <= {last}"
    if rule.subnet:
        yield f"ip{6 if ':' in rule.subnet else 4}.{peer_end} == {rule.subnet}"
    if rule.group:
        # OVN maintains this set from the addresses of the port group's members.
        yield f"ip4.{peer_end} == ${_name_of(rule.group)}_ip4"


def _add_port_group(
    rows: RowSet, name: str, members: tuple[str, ...], acls: Iterator[_Acl]
) -> None:
    references = {
        rows.add(
            "ACL",
            f"{name}/{direction}/{match}/{action}",
            direction=direction,
            priority=priority,
            match=f"{_PORT_FIELD[direction]} == @{name} && {match}",
            action=action,
            options=_OPTIONS[direction],
        ): None
        for direction, priority, match, action in acls
    }
    ports = ("set", tuple(("uuid", member) for member in members))
    rows.add("Port_Group", name, name=name, ports=ports, acls=("set", tuple(references)))


def _name_of(key: str) -> str:
    """Return a name that OVN's expressions can have: no hyphens, and no text of users."""
    return f"sg_{row_uuid(key).replace('-', '')}"

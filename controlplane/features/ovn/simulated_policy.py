"""Simulates what OVN's policy does to one packet: filters, routes and address translation. Pure.

A node tracks no connection here: each packet is the first of its connection that the node sees.
"""

from __future__ import annotations

import functools
from collections.abc import Iterator
from ipaddress import IPv4Address, ip_network

from msgspec import Struct

from controlplane.features.ovn.wiring import (
    Filter,
    LogicalRouter,
    OuterPort,
    Wiring,
    gateway_port,
)
from shared.parts.firewall import FirewallRule, IpProtocol

_CLIENT_PORT = 40000


class Datagram(Struct, frozen=True):
    """An IP packet; ICMP stands for any message but a ping.

    ``opens`` is false for a TCP segment without SYN, such as a reply from a ``source_port``.
    """

    source: str
    destination: str
    protocol: IpProtocol
    port: int = _CLIENT_PORT
    source_port: int = _CLIENT_PORT
    opens: bool = True


def passes_filters(wiring: Wiring, uuid: str, datagram: Datagram, *, inbound: bool) -> bool:
    """Return whether a port may receive a packet, or else send it."""
    items = wiring.policy.values()
    filters = [item for item in items if isinstance(item, Filter) and uuid in item.members]
    peer = datagram.source if inbound else datagram.destination
    for group in filters:
        rules, opposite = group.inbound, group.outbound
        if not inbound:
            rules, opposite = opposite, rules
        ports = [(rule, datagram.port) for rule in rules]
        if uuid in group.moved and not datagram.opens:
            ports += [(rule, datagram.source_port) for rule in opposite]
        for rule, port in ports:
            if _has_service(rule, datagram.protocol, port) and _has_peer(wiring, rule, peer):
                return True
    return not filters


def outer_ports(wiring: Wiring) -> dict[str, OuterPort]:
    """Return the routers' ports in outside networks, by ``gateway_port``."""
    return {
        gateway_port(key, item.outer.switch): item.outer
        for key, item in wiring.policy.items()
        if isinstance(item, LogicalRouter) and item.outer is not None
    }


def routers_of(wiring: Wiring) -> Iterator[tuple[str, LogicalRouter]]:
    return ((key, item) for key, item in wiring.policy.items() if isinstance(item, LogicalRouter))


def port_behind(wiring: Wiring, router: LogicalRouter, address: str) -> str | None:
    """Return the UUID of the port with an address in one of a router's networks."""
    switches = [inner.switch for inner in router.inner]
    ports = wiring.ports.items()
    return next(
        (u for u, port in ports if port.address == address and port.switch in switches), None
    )


def _has_service(rule: FirewallRule, protocol: IpProtocol, port: int) -> bool:
    is_ping = (rule.protocol, protocol) == (IpProtocol.ICMP, IpProtocol.PING)
    return is_ping or rule.covers_port(protocol, port)


def _has_peer(wiring: Wiring, rule: FirewallRule, address: str) -> bool:
    if not rule.group:
        return not rule.subnet or _is_in(address, rule.subnet)
    group = wiring.policy[rule.group]
    assert isinstance(group, Filter), "a rule's group is the key of a filter"
    return any(wiring.ports[uuid].address == address for uuid in group.members)


@functools.lru_cache(maxsize=1024)
def _is_in(address: str, subnet: str) -> bool:
    return IPv4Address(address) in ip_network(subnet)

"""Defines what OVN is told: a switch for each overlay network, and a port for each NIC in one.

The policy says which packets pass between them: filters, routers and the networks outside.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TypeVar

from msgspec import Struct

from shared.parts.firewall import FirewallRule, IpProtocol

Row = TypeVar("Row")

# The key of ``Machines`` in a policy.
MACHINES = "machines"


class Switch(Struct, frozen=True, kw_only=True, gc=False):
    """``key`` marks its packets in tunnels. The other fields are what DHCP tells its guests."""

    key: int
    subnet: str
    gateway: str
    mtu: int
    dns: tuple[str, ...] = ()


class SwitchPort(Struct, frozen=True, kw_only=True, gc=False):
    """A NIC of the network with the id ``switch``; ``key`` is its number there, up to 32,767.

    ``guarded``: it can send from its ``mac`` and ``address`` only. ``routed``: DHCP gives it the
    gateway as its default route. ``nodes`` are the names of those that may have it: its own, or the
    source and the destination of a migration. Without any, the node that has the NIC takes it.
    """

    switch: str
    key: int
    mac: str
    address: str
    guarded: bool
    routed: bool
    nodes: tuple[str, ...]


class Filter(Struct, frozen=True, kw_only=True, gc=False):
    """A security group in connected networks. The ``group`` of a rule is the key of a filter.

    ``members`` are the UUIDs of its ports, and ``moved`` those whose guests have migrated.
    """

    members: tuple[str, ...]
    moved: tuple[str, ...] = ()
    inbound: tuple[FirewallRule, ...] = ()
    outbound: tuple[FirewallRule, ...] = ()


class OutsideSwitch(Struct, frozen=True, kw_only=True, gc=False):
    key: int
    uplink: str
    vlan: int | None = None


class Machines(Struct, frozen=True, kw_only=True, gc=False):
    """The cluster's own ``addresses``, and those of them that serve the ``api``, by TCP port."""

    addresses: tuple[str, ...]
    api: tuple[tuple[int, tuple[str, ...]], ...] = ()


class Backend(Struct, frozen=True, kw_only=True, gc=False):
    """The UUID of a ``port``, and its ``address`` with the prefix length."""

    port: str
    address: str


class Balancer(Struct, frozen=True, kw_only=True, gc=False):
    """``inactive`` backends get no new connections, but are checked and keep those of TCP."""

    id: str
    address: str
    protocol: IpProtocol
    port: int
    target_port: int
    check_s: int
    backends: tuple[Backend, ...]
    inactive: tuple[Backend, ...] = ()


class InnerPort(Struct, frozen=True, kw_only=True, gc=False):
    """A router's port in the overlay network with the id ``switch`` and a ``key``."""

    switch: str
    key: int
    subnet: str


class OuterPort(Struct, frozen=True, kw_only=True, gc=False):
    """A router's port in the outside network ``switch``, whose range begins at ``first``.

    ``gateways`` are the names of nodes, by priority. ``floating`` has each floating IP with its
    VM's address. ``api_ports`` are those of ``Machines``; ``closed`` are further closed subnets.
    """

    switch: str
    address: str
    subnet: str
    first: str
    next_hop: str
    mtu: int
    gateways: tuple[str, ...]
    floating: tuple[tuple[str, str], ...] = ()
    balancers: tuple[Balancer, ...] = ()
    api_ports: tuple[int, ...] = ()
    closed: tuple[str, ...] = ()


class LogicalRouter(Struct, frozen=True, kw_only=True, gc=False):
    key: int
    inner: tuple[InnerPort, ...]
    outer: OuterPort | None = None


PolicyItem = Filter | LogicalRouter | OutsideSwitch | Machines


def router_port(router_id: str, network_id: str) -> str:
    """Return the name of a router's port in a network."""
    return f"{router_id}-{network_id}"


def gateway_port(router_id: str, network_id: str) -> str:
    """Return OVN's name of the port that a router's active gateway has taken."""
    return f"cr-{router_port(router_id, network_id)}"


class Wiring(Struct, frozen=True):
    """All switches by the ids of their networks, and all ports by their UUIDs.

    In the ``policy``, routers and outside switches have the ids of their records.
    """

    switches: dict[str, Switch] = {}
    ports: dict[str, SwitchPort] = {}
    policy: dict[str, PolicyItem] = {}

    def copy(self) -> Wiring:
        return Wiring(dict(self.switches), dict(self.ports), dict(self.policy))


class Rewiring(Struct, frozen=True):
    """Switches, ports and items of the policy that are new or changed, and None for those that go.

    A switch goes only after all of its ports, or together with them. So do both with
    the items that refer to them.
    """

    switches: dict[str, Switch | None] = {}
    ports: dict[str, SwitchPort | None] = {}
    policy: dict[str, PolicyItem | None] = {}

    def __bool__(self) -> bool:
        return bool(self.switches or self.ports or self.policy)


def difference(present: Wiring, wanted: Wiring) -> Rewiring:
    """Return what makes one wiring of another."""
    return Rewiring(
        _differing(present.switches, wanted.switches),
        _differing(present.ports, wanted.ports),
        _differing(present.policy, wanted.policy),
    )


def rewire(wiring: Wiring, change: Rewiring) -> None:
    """Change a wiring in place."""
    _update(wiring.switches, change.switches)
    _update(wiring.ports, change.ports)
    _update(wiring.policy, change.policy)


def _differing(present: Mapping[str, Row], wanted: Mapping[str, Row]) -> dict[str, Row | None]:
    gone: dict[str, Row | None] = {key: None for key in present if key not in wanted}
    return gone | {key: row for key, row in wanted.items() if present.get(key) != row}


def _update(rows: dict[str, Row], changes: Mapping[str, Row | None]) -> None:
    for key, row in changes.items():
        if row is None:
            rows.pop(key, None)
        else:
            rows[key] = row

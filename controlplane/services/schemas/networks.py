"""Defines the requests and responses of networks."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType

from shared.text.names import Name, Reference

AddressText = Annotated[
    str, Meta(max_length=49, pattern=r"^[0-9a-fA-F.:]+(/[0-9]{1,3})?$", description="an IP address")
]
DnsServers = Annotated[tuple[AddressText, ...], Meta(max_length=3)]
# Each becomes a flow for each router on its gateways.
CLOSED_MAX = 64
ClosedSubnets = Annotated[tuple[AddressText, ...], Meta(max_length=CLOSED_MAX)]
# Each NIC's record has a copy. Enough for 200 single tags; a range takes the space of two.
TRUNK_LENGTH_MAX = 1000


class NewNetwork(Struct, frozen=True, kw_only=True):
    """A network to create.

    ``bridge``: an existing bridge, on every node that has one of this name; by default each node's
    configuration names the bridge. ``nat``: each node creates its own bridge, and translates
    addresses to the outside. With ``subnet``, NovaCron assigns addresses from ``first`` to
    ``last``, by default all but the gateway. Without it, guests get addresses by DHCP, and with
    ``dhcp6`` also by DHCPv6. ``guarded``: guests cannot spoof addresses.

    ``trunk``: the VLAN tags that guests send and receive on the bridge, such as ``20,30-39``. Such
    a network is not guarded, has no subnet, and is for the tenant ``default`` until it is shared.

    ``overlay``: a private network of the tenant across all nodes with OVN. It takes only ``subnet``
    (IPv4; by default a free one), ``dns``, ``guarded`` and ``mtu`` (by default the largest that
    fits through the tunnels of all nodes), and a ``router``.

    ``uplink``: an outside network, to which only routers attach, behind the nodes' uplink of this
    name. It needs ``subnet`` (IPv4), ``first`` and ``last``, and takes ``vlan`` and ``gateway`` (by
    default the subnet's first address). VMs behind its routers cannot connect to the ``closed``
    IPv4 subnets and addresses.
    """

    name: Name
    bridge: Annotated[str, Meta(max_length=15, pattern=r"^[A-Za-z0-9._-]+$")] | None = None
    vlan: Annotated[int, Meta(ge=1, le=4094)] | None = None
    trunk: Annotated[str, Meta(min_length=1, max_length=TRUNK_LENGTH_MAX)] | None = None
    nat: bool = False
    subnet: AddressText | None = None
    gateway: AddressText | None = None
    dns: DnsServers = ()
    first: AddressText | None = None
    last: AddressText | None = None
    guarded: bool = True
    dhcp6: bool = False
    overlay: bool = False
    mtu: Annotated[int, Meta(ge=576, le=65535)] | None = None
    uplink: Name | None = None
    router: Reference | None = None
    closed: ClosedSubnets = ()


class NetworkPatch(Struct, frozen=True, kw_only=True):
    """``router``: the router of an overlay network; null detaches it. ``dns``: the servers for new
    NICs, and for guests that use DHCP in an overlay network. ``closed`` replaces the closed
    subnets of an outside network. ``drop_tags``: new NICs of a network that ``passes_all_tags`` can
    no longer send VLAN tags, nor can existing ones of tenants other than ``default``, of up to 50
    VMs for each request; this cannot be undone.
    """

    router: Reference | UnsetType | None = UNSET
    dns: DnsServers | UnsetType = UNSET
    closed: ClosedSubnets | UnsetType = UNSET
    drop_tags: bool = False


class NetworkView(Struct, frozen=True, kw_only=True):
    """``vms`` counts the VMs with a NIC in the network; ``nodes`` are the names of the nodes that
    have it. Only an ``overlay`` network has a ``tenant``, an ``mtu`` and a ``router``, and only
    an outside network an ``uplink`` and ``closed`` subnets. ``reaches`` names the other networks
    in the VLANs of a ``trunk``, for callers with cluster-wide access. ``passes_all_tags``: new
    NICs can send into the other VLANs of the bridge, as in unguarded networks from before 0.8.

    In the dry run of a deletion, ``notes`` name the deleted VMs that it affects.
    """

    id: str
    name: str
    created_at: datetime
    updated_at: datetime
    bridge: str
    vlan: int | None
    nat: bool
    subnet: str | None
    gateway: str | None
    dns: tuple[str, ...]
    first: str | None
    last: str | None
    guarded: bool
    dhcp6: bool
    overlay: bool
    tenant: str
    mtu: int | None
    vms: int
    nodes: tuple[str, ...]
    uplink: str | None = None
    router: str | None = None
    closed: tuple[str, ...] = ()
    trunk: str | None = None
    reaches: tuple[str, ...] = ()
    passes_all_tags: bool = False
    notes: tuple[str, ...] = ()


class NetworkList(Struct, frozen=True, kw_only=True):
    items: tuple[NetworkView, ...]
    next_cursor: str | None
    revision: str

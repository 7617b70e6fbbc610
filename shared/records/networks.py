"""Records networks."""

from __future__ import annotations

from datetime import datetime

from shared.model import Record
from shared.parts.ovn import OutsideNetwork, OvnNetwork


class Network(Record, frozen=True, kw_only=True):
    """A named network that nodes connect guests to.

    ``ovn``: it spans the nodes, and is for its ``tenant`` alone. All others are cluster-wide.
    ``bridge``: the bridge of that name, on every node that has one; empty: each node's own
    configuration assigns one. ``nat``: each node makes a network of its own, whose guests reach out
    through the node but cannot be reached from outside. ``subnet``, such as ``10.0.4.0/24``: guests
    get addresses from ``first`` to ``last``; without it they get theirs elsewhere, by DHCP and
    router advertisements, and by DHCPv6 if ``dhcp6`` is set. ``guarded``: guests cannot use
    addresses of others (anti-spoofing). ``kept`` are the reserved addresses of domains that were
    released: a VM gets one of them only if it asks for it.

    ``outside``: only routers attach to it, and they and floating IPs get its addresses. ``router``
    is the id of an overlay network's router. ``trunk``: the VLAN tags that its guests send and
    receive, as the user has written them. ``drops_tags``: its guests cannot send tagged frames,
    although it is not guarded. Networks from before 0.8 lack that: their guests may rely on tags.
    """

    name: str
    created_at: datetime
    updated_at: datetime
    bridge: str = ""
    vlan: int | None = None
    trunk: str | None = None
    nat: bool = False
    subnet: str | None = None
    gateway: str | None = None
    dns: tuple[str, ...] = ()
    first: str | None = None
    last: str | None = None
    guarded: bool = True
    dhcp6: bool = False
    kept: tuple[str, ...] = ()
    tenant: str = ""
    ovn: OvnNetwork | None = None
    outside: OutsideNetwork | None = None
    router: str = ""
    drops_tags: bool = False

    @property
    def passes_all_tags(self) -> bool:
        """Whether its guests can send into the other VLANs of their node's bridge."""
        is_bridged = not (self.nat or self.ovn or self.outside)
        return is_bridged and not (self.guarded or self.drops_tags or self.trunk)

    @property
    def key(self) -> str:
        """The lookup key for its VMs: a cluster-wide name is unique, and may predate the id."""
        return self.name if self.ovn is None else self.id

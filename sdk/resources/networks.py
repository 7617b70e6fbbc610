"""Defines the methods of ``client.networks``.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Unpack

from msgspec import UNSET, UnsetType

from ..calls import Resource, WriteOptions, segment
from ..views.plan import PlanView
from ..views.resource import NetworkView


class NetworksResource(Resource):
    def list(self, *, limit: int | None = None) -> tuple[NetworkView, ...]:
        """List networks, oldest first.

        Returns all pages, or the first ``limit`` items.

        ``GET /api/v1/networks``
        """
        return self._calls.collect(NetworkView, "/api/v1/networks", {}, limit)

    def get(self, network: str) -> NetworkView:
        """Get one network by id or name.

        ``GET /api/v1/networks/{network}``
        """
        return self._calls.send("GET", f"/api/v1/networks/{segment(network)}").decode(NetworkView)

    def delete(self, network: str, **options: Unpack[WriteOptions]) -> NetworkView:
        """Delete a network without VMs.

        ``DELETE /api/v1/networks/{network}``
        """
        return self._calls.send("DELETE", f"/api/v1/networks/{segment(network)}", **options).decode(
            NetworkView
        )

    def plan_delete(self, network: str) -> NetworkView:
        """Return what ``delete`` would do, and change nothing.

        ``DELETE /api/v1/networks/{network}``
        """
        return self._calls.send(
            "DELETE", f"/api/v1/networks/{segment(network)}", {"dry_run": True}
        ).decode(NetworkView)

    def create(
        self,
        *,
        name: str,
        bridge: str | UnsetType | None = UNSET,
        vlan: int | UnsetType | None = UNSET,
        trunk: str | UnsetType | None = UNSET,
        nat: bool | UnsetType = UNSET,
        subnet: str | UnsetType | None = UNSET,
        gateway: str | UnsetType | None = UNSET,
        dns: Sequence[str] | UnsetType = UNSET,
        first: str | UnsetType | None = UNSET,
        last: str | UnsetType | None = UNSET,
        guarded: bool | UnsetType = UNSET,
        dhcp6: bool | UnsetType = UNSET,
        overlay: bool | UnsetType = UNSET,
        mtu: int | UnsetType | None = UNSET,
        uplink: str | UnsetType | None = UNSET,
        router: str | UnsetType | None = UNSET,
        closed: Sequence[str] | UnsetType = UNSET,
        **options: Unpack[WriteOptions],
    ) -> NetworkView:
        """Create a network: a bridge, NAT on each node, a tenant's overlay, or an outside one.

        A network to create. ``bridge``: an existing bridge, on every node that has one of this
        name; by default each node's configuration names the bridge. ``nat``: each node creates
        its own bridge, and translates addresses to the outside. With ``subnet``, NovaCron
        assigns addresses from ``first`` to ``last``, by default all but the gateway. Without
        it, guests get addresses by DHCP, and with ``dhcp6`` also by DHCPv6. ``guarded``: guests
        cannot spoof addresses. ``trunk``: the VLAN tags that guests send and receive on the
        bridge, such as ``20,30-39``. Such a network is not guarded, has no subnet, and is for
        the tenant ``default`` until it is shared. ``overlay``: a private network of the tenant
        across all nodes with OVN. It takes only ``subnet`` (IPv4; by default a free one),
        ``dns``, ``guarded`` and ``mtu`` (by default the largest that fits through the tunnels
        of all nodes), and a ``router``. ``uplink``: an outside network, to which only routers
        attach, behind the nodes' uplink of this name. It needs ``subnet`` (IPv4), ``first`` and
        ``last``, and takes ``vlan`` and ``gateway`` (by default the subnet's first address).
        VMs behind its routers cannot connect to the ``closed`` IPv4 subnets and addresses.

        ``POST /api/v1/networks``
        """
        return self._calls.send(
            "POST",
            "/api/v1/networks",
            None,
            {
                "name": name,
                "bridge": bridge,
                "vlan": vlan,
                "trunk": trunk,
                "nat": nat,
                "subnet": subnet,
                "gateway": gateway,
                "dns": dns,
                "first": first,
                "last": last,
                "guarded": guarded,
                "dhcp6": dhcp6,
                "overlay": overlay,
                "mtu": mtu,
                "uplink": uplink,
                "router": router,
                "closed": closed,
            },
            **options,
        ).decode(NetworkView)

    def plan_create(
        self,
        *,
        name: str,
        bridge: str | UnsetType | None = UNSET,
        vlan: int | UnsetType | None = UNSET,
        trunk: str | UnsetType | None = UNSET,
        nat: bool | UnsetType = UNSET,
        subnet: str | UnsetType | None = UNSET,
        gateway: str | UnsetType | None = UNSET,
        dns: Sequence[str] | UnsetType = UNSET,
        first: str | UnsetType | None = UNSET,
        last: str | UnsetType | None = UNSET,
        guarded: bool | UnsetType = UNSET,
        dhcp6: bool | UnsetType = UNSET,
        overlay: bool | UnsetType = UNSET,
        mtu: int | UnsetType | None = UNSET,
        uplink: str | UnsetType | None = UNSET,
        router: str | UnsetType | None = UNSET,
        closed: Sequence[str] | UnsetType = UNSET,
        replaces: str | None = None,
    ) -> PlanView:
        """Return what ``create`` would do, and change nothing.

        A network to create. ``bridge``: an existing bridge, on every node that has one of this
        name; by default each node's configuration names the bridge. ``nat``: each node creates
        its own bridge, and translates addresses to the outside. With ``subnet``, NovaCron
        assigns addresses from ``first`` to ``last``, by default all but the gateway. Without
        it, guests get addresses by DHCP, and with ``dhcp6`` also by DHCPv6. ``guarded``: guests
        cannot spoof addresses. ``trunk``: the VLAN tags that guests send and receive on the
        bridge, such as ``20,30-39``. Such a network is not guarded, has no subnet, and is for
        the tenant ``default`` until it is shared. ``overlay``: a private network of the tenant
        across all nodes with OVN. It takes only ``subnet`` (IPv4; by default a free one),
        ``dns``, ``guarded`` and ``mtu`` (by default the largest that fits through the tunnels
        of all nodes), and a ``router``. ``uplink``: an outside network, to which only routers
        attach, behind the nodes' uplink of this name. It needs ``subnet`` (IPv4), ``first`` and
        ``last``, and takes ``vlan`` and ``gateway`` (by default the subnet's first address).
        VMs behind its routers cannot connect to the ``closed`` IPv4 subnets and addresses.

        ``replaces``: with ``dry_run``, test the creation as if this object had been deleted.

        ``POST /api/v1/networks``
        """
        return self._calls.send(
            "POST",
            "/api/v1/networks",
            {"replaces": replaces, "dry_run": True},
            {
                "name": name,
                "bridge": bridge,
                "vlan": vlan,
                "trunk": trunk,
                "nat": nat,
                "subnet": subnet,
                "gateway": gateway,
                "dns": dns,
                "first": first,
                "last": last,
                "guarded": guarded,
                "dhcp6": dhcp6,
                "overlay": overlay,
                "mtu": mtu,
                "uplink": uplink,
                "router": router,
                "closed": closed,
            },
        ).decode(PlanView)

    def update(
        self,
        network: str,
        *,
        router: str | UnsetType | None = UNSET,
        dns: Sequence[str] | UnsetType = UNSET,
        closed: Sequence[str] | UnsetType = UNSET,
        drop_tags: bool | UnsetType = UNSET,
        **options: Unpack[WriteOptions],
    ) -> NetworkView:
        """Change a network's DNS servers, router, closed subnets or VLAN tags.

        ``router``: the router of an overlay network; null detaches it. ``dns``: the servers for
        new NICs, and for guests that use DHCP in an overlay network. ``closed`` replaces the
        closed subnets of an outside network. ``drop_tags``: new NICs of a network that
        ``passes_all_tags`` can no longer send VLAN tags, nor can existing ones of tenants other
        than ``default``, of up to 50 VMs for each request; this cannot be undone.

        ``PATCH /api/v1/networks/{network}``
        """
        return self._calls.send(
            "PATCH",
            f"/api/v1/networks/{segment(network)}",
            None,
            {"router": router, "dns": dns, "closed": closed, "drop_tags": drop_tags},
            **options,
        ).decode(NetworkView)

    def plan_update(
        self,
        network: str,
        *,
        router: str | UnsetType | None = UNSET,
        dns: Sequence[str] | UnsetType = UNSET,
        closed: Sequence[str] | UnsetType = UNSET,
        drop_tags: bool | UnsetType = UNSET,
    ) -> NetworkView:
        """Return what ``update`` would do, and change nothing.

        ``router``: the router of an overlay network; null detaches it. ``dns``: the servers for
        new NICs, and for guests that use DHCP in an overlay network. ``closed`` replaces the
        closed subnets of an outside network. ``drop_tags``: new NICs of a network that
        ``passes_all_tags`` can no longer send VLAN tags, nor can existing ones of tenants other
        than ``default``, of up to 50 VMs for each request; this cannot be undone.

        ``PATCH /api/v1/networks/{network}``
        """
        return self._calls.send(
            "PATCH",
            f"/api/v1/networks/{segment(network)}",
            {"dry_run": True},
            {"router": router, "dns": dns, "closed": closed, "drop_tags": drop_tags},
        ).decode(NetworkView)

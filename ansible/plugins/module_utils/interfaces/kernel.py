"""Reads a node's interfaces from the kernel."""

from __future__ import annotations

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from .change import run

NIC, BOND, BRIDGE, VLAN, TAP = "nic", "bond", "bridge", "vlan", "tap"
# A container's NICs are veth devices.
_KINDS = {"": NIC, "veth": NIC, "tun": TAP, "macvtap": TAP}
_FILTER_BINDINGS = Path("/run/libvirt/nwfilter-binding")


@dataclass(frozen=True)
class Link:
    """An interface in the kernel. ``addresses`` are the static ones with global scope.

    ``parent`` carries a VLAN or macvtap, and ``master`` is the bond or bridge of a port. ``vlans``
    are the tags of a port of a VLAN-aware bridge. ``is_filtered``: libvirt filters this tap.
    """

    name: str
    kind: str = NIC
    mac: str = ""
    is_up: bool = True
    mtu: int = 1500
    max_mtu: int = 65535
    master: str = ""
    parent: str = ""
    tag: int = 0
    mode: str = ""
    vlan_aware: bool = False
    addresses: tuple[str, ...] = ()
    gateways: tuple[str, ...] = ()
    vlans: frozenset[int] = frozenset()
    is_filtered: bool = False
    is_veth: bool = False
    has_ipv6: bool = False
    has_vfs: bool = False


def read_links() -> dict[str, Link]:
    """Return all interfaces but the loopback, by name. Raises OSError."""
    routes = [
        route
        for family in ("-4", "-6")
        for route in _ask("ip", family, "route", "show", "default")
        if "gateway" in route and route.get("protocol") != "ra"
    ]
    vlans = {
        port["ifname"]: frozenset(
            tag
            for entry in port["vlans"]
            for tag in range(entry["vlan"], entry.get("vlanEnd", entry["vlan"]) + 1)
        )
        for port in _ask("bridge", "-compressvlans", "vlan", "show")
    }
    return {
        found["ifname"]: _link(found, routes, vlans.get(found["ifname"], frozenset()))
        for found in _ask("ip", "-details", "address", "show")
        if "LOOPBACK" not in found["flags"]
    }


def _link(found: dict[str, Any], routes: list[dict[str, Any]], vlans: frozenset[int]) -> Link:
    name, info = found["ifname"], found.get("linkinfo", {})
    kind, data = info.get("info_kind", ""), info.get("info_data", {})
    # A bond gives its own MAC to its ports.
    mac = info.get("info_slave_data", {}).get("perm_hwaddr") or found.get("address", "")
    return Link(
        name=name,
        kind=_KINDS.get(kind, kind),
        mac=mac,
        is_up="UP" in found["flags"],
        mtu=found["mtu"],
        max_mtu=found.get("max_mtu") or Link.max_mtu,
        master=found.get("master", ""),
        parent="" if kind == "veth" else found.get("link") or data.get("link", ""),
        tag=data["id"] if kind == VLAN else 0,
        mode=data["mode"] if kind == BOND else "",
        vlan_aware=bool(data.get("vlan_filtering")),
        addresses=tuple(
            f"{entry['local']}/{entry['prefixlen']}"
            for entry in found["addr_info"]
            if entry["scope"] == "global" and not entry.get("dynamic")
        ),
        gateways=tuple(route["gateway"] for route in routes if route.get("dev") == name),
        vlans=vlans,
        is_filtered=(_FILTER_BINDINGS / f"{name}.xml").exists(),
        is_veth=kind == "veth",
        has_ipv6=any(entry["family"] == "inet6" for entry in found["addr_info"]),
        has_vfs=Path("/sys/class/net", name, "device/virtfn0").exists(),
    )


def _ask(program: str, *words: str) -> list[dict[str, Any]]:
    entries: list[dict[str, Any]] = json.loads(run(program, "-json", *words) or "[]")
    return entries

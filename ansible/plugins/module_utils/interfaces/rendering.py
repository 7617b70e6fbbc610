"""Writes declared interfaces as stanzas of ifupdown2."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from .declaration import Interface
from .kernel import BOND, BRIDGE, VLAN, Link
from .stanzas import OPTIONS


def block(
    interfaces: Mapping[str, Interface],
    links: Mapping[str, Link],
    carried: Mapping[str, Sequence[str]],
) -> str:
    """Return all stanzas. ``carried`` are lines that an interface takes over from old stanzas."""
    stanzas = []
    for name, interface in interfaces.items():
        replaced = {line.split()[0] for line in interface.options}
        defaults = (*_lines(interface, _mac(name, interfaces, links)), *carried.get(name, ()))
        lines = [line for line in defaults if line.split()[0] not in replaced - {"post-up"}]
        lines += (OPTIONS, *interface.options) if interface.options else ()
        head = f"auto {name}\niface {name} inet {'static' if interface.addresses else 'manual'}"
        stanzas.append("\n    ".join((head, *lines)) + "\n")
    return "\n".join(stanzas)


def _lines(interface: Interface, mac: str) -> Iterator[str]:
    yield from (f"address {address}" for address in interface.addresses)
    yield from (f"gateway {gateway}" for gateway in interface.gateways)
    # ifupdown2 passes no MTU downwards.
    yield f"mtu {interface.mtu}"
    # udev would invent a MAC, which switches and hosting providers may refuse.
    if mac and interface.kind in (BOND, BRIDGE):
        yield f"hwaddress {mac}"
    if interface.kind == BOND:
        yield f"bond-slaves {' '.join(interface.lowers)}"
        yield f"bond-mode {interface.mode}"
        # Without it, the bond keeps sending through a NIC that has no link.
        yield "bond-miimon 100"
        # ifupdown2 takes them down to set the MAC, and its cache may still have them as up.
        yield from (f"post-up ip link set dev {nic} up" for nic in interface.lowers)
    elif interface.kind == VLAN:
        yield f"vlan-raw-device {''.join(interface.lowers)}"
        yield f"vlan-id {interface.tag}"
    elif interface.kind == BRIDGE:
        yield f"bridge-ports {''.join(interface.lowers) or 'none'}"
        # Otherwise `ifreload` removes the guests' taps. Adopted domains may give them any name.
        yield "bridge-ports-condone-regex .*"
        yield "bridge-stp off"
        if interface.vlan_aware:
            yield from ("bridge-vlan-aware yes", "bridge-vids 2-4094")
        # The kernel gives a bridge the MTU of its port, and ifupdown2 may not notice.
        yield f"post-up ip link set dev {interface.name} mtu {interface.mtu}"
        # ifupdown2 makes a bridge with an address route its guests' packets.
        yield (
            "post-up for conf in /proc/sys/net/ipv?/conf; do "
            f"cat $conf/default/forwarding >$conf/{interface.name}/forwarding; done"
        )


def _mac(name: str, interfaces: Mapping[str, Interface], links: Mapping[str, Link]) -> str:
    """Return the MAC of the first NIC below an interface."""
    if name in interfaces and interfaces[name].lowers:
        return _mac(interfaces[name].lowers[0], interfaces, links)
    is_portless = name in interfaces and interfaces[name].kind == BRIDGE
    return links[name].mac if name in links and not is_portless else ""

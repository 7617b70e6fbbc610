"""Compares a node with its declaration: what changes, what that disturbs, and what is refused.

An interface that differs is deleted and created again, with all that is above it, as at a boot.
No other interface is touched. Pure.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from graphlib import TopologicalSorter
from typing import Any

from . import rendering, stanzas
from .change import Change, Saved, Side
from .declaration import Declaration, Interface
from .kernel import BOND, BRIDGE, NIC, TAP, VLAN, Link

# The port through which OVN's routers reach a bridge.
UPLINK_PORT = "ncup"
# The lines of an old stanza that the declaration replaces, or that make no difference.
_REPLACED = re.compile(
    r"(address|netmask|broadcast|network|gateway|mtu|dns-\S+|vlan-(raw-device|id)|bond-(slaves|mode)"
    r"|bridge-(ports\S*|vlan-aware|fd|maxwait|waitport)) .*"
    r"|bridge-stp (off|no)|bridge-hw [^:]*|bridge-vids 2-4094|bond-miimon 100"
)
_METHODS = ("", "static", "manual", "loopback", "ppp", "tunnel")


@dataclass(frozen=True)
class Machine:
    """A node as it is. ``guests`` are its running domains, and ``managers`` other programs that
    configure its network. It must keep the addresses in ``kept``, which are named by their
    variables.
    """

    links: Mapping[str, Link]
    files: Mapping[str, str]
    guests: Sequence[str] = ()
    managers: Sequence[str] = ()
    kept: Mapping[str, Sequence[str]] = field(default_factory=dict)


class Plan:
    """``faults`` refuse the declaration. ``changes`` describe the differences in the kernel.

    ``disturbed`` is what needs a drain, and ``obstacles`` is what the drain has yet to remove.
    ``taken_vlans`` are new VLANs, each with the bridge that loses its tag.
    """

    def __init__(self, declared: Mapping[Any, Any], machine: Machine) -> None:
        self._machine, self._links = machine, machine.links
        self._stanzas = stanzas.parse(machine.files)
        others = {stanza.name for stanza in self._stanzas if not stanza.is_ours}
        declaration = Declaration(declared, machine.links, others)
        self.interfaces = declaration.interfaces
        ours = {stanza.name for stanza in self._stanzas if stanza.is_ours}
        self._removed = (ours | declaration.absent) - set(self.interfaces)
        self._owned = self._removed | set(self.interfaces)
        differences = {name: list(self._differences(name)) for name in sorted(self._owned)}
        self._affected = self._with_uppers(name for name, found in differences.items() if found)
        self.changes = [
            f"{name}: {', '.join(differences.get(name) or ['restart'])}"
            for name in sorted(self._affected)
        ]
        self.faults = [
            *declaration.faults,
            *self._configuration_faults(),
            *self._address_faults(),
            *self._neighbour_faults(),
        ]
        self.disturbed: list[str] = []
        self.obstacles: list[str] = []
        self.taken_vlans = [(it.name, bridge.name, it.tag) for it, bridge in self._taken_vlans()]
        self._find_disturbed()
        self.files = dict(machine.files)
        if not self.faults:
            block = rendering.block(self.interfaces, self._links, self._carried())
            self.files = stanzas.with_block(machine.files, self._owned, block)

    @property
    def is_due(self) -> bool:
        return bool(self.changes) or self.files != self._machine.files

    def change(self) -> Change:
        """Return the steps to the declared state, and those back to the present one."""
        paths = [path for path, text in self.files.items() if text != self._machine.files.get(path)]
        saved = stanzas.for_rollback(self._machine.files, self._owned)
        present = {n: self._lowers(n) for n in self._affected if n in self._links}
        wanted = {n: lowers for n, lowers in present.items() if n not in self._owned}
        wanted |= {n: self.interfaces[n].lowers for n in self._affected & set(self.interfaces)}
        # `ifup` refuses all if one has no stanza. A bridge creates a VLAN that is its port.
        forward = [n for n in _upwards(wanted) if n in self.interfaces or self._of(n)]
        restorable = [n for n in _upwards(present) if self._of(n)]
        configured = self._configured_ips()
        return Change(
            forward=Side(files={path: self.files[path] for path in paths}, up=forward),
            back=Side(files={path: saved.get(path, "") for path in paths}, up=restorable),
            nics=sorted(name for name in present if self._links[name].kind == NIC),
            virtual=sorted(
                n for n in self._affected if self._links.get(n, Link(n, "")).kind != NIC
            ),
            saved={
                link.name: Saved(
                    is_up=link.is_up,
                    mtu=link.mtu,
                    has_ipv6=link.has_ipv6,
                    # Another address may be virtual, and may have moved to another machine.
                    addresses=[own for own in link.addresses if _ip(own) in configured],
                    gateways=list(link.gateways),
                )
                for link in (self._links[name] for name in _upwards(present))
            },
            ports={
                link.name: link.master
                for link in self._links.values()
                if link.master and not {link.name, link.master} & self._affected
            },
        )

    def _differences(self, name: str) -> Iterator[str]:
        link, wanted = self._links.get(name), self.interfaces.get(name)
        if wanted is None:
            # A NIC that has merely lost its place in the declaration may be in use.
            if link and (link.kind != NIC or set(map(_ip, link.addresses)) & self._ips_of(name)):
                yield "remove"
            return
        if link is None or link.kind != wanted.kind:
            yield f"add {wanted.kind}" + (f" on {' '.join(wanted.lowers)}" * bool(wanted.lowers))
            yield from (f"address {address}" for address in wanted.addresses)
            yield from (f"gateway {gateway}" for gateway in wanted.gateways)
            return
        # Others, such as keepalived, may add addresses. A port cannot keep any.
        master = self._master(name)
        addresses = [
            address
            for address in link.addresses
            if master or address in wanted.addresses or _ip(address) in self._configured_ips()
        ]
        pairs: dict[str, tuple[Any, Any]] = {
            "ports": (sorted(self._lowers(name)), sorted(wanted.lowers)),
            "tag": (link.tag, wanted.tag),
            "mode": (link.mode, wanted.mode),
            "vlan_aware": (link.vlan_aware, wanted.vlan_aware),
            "mtu": (link.mtu, wanted.mtu),
            "address": (sorted(addresses), sorted(wanted.addresses)),
            "gateway": (sorted(link.gateways), sorted(wanted.gateways)),
            "options": (self._options(wanted), list(wanted.options)),
            "state": ("up" if link.is_up else "down", "up"),
        }
        for key, (before, after) in pairs.items():
            if before != after:
                yield f"{key} {_shown(before)} -> {_shown(after)}"

    def _options(self, wanted: Interface) -> list[str]:
        found = self._of(wanted.name)
        if any(stanza.is_ours for stanza in found):
            return [line for stanza in found for line in stanza.options]
        return [line for line in wanted.options if any(line in old.lines for old in found)]

    def _lowers(self, name: str) -> tuple[str, ...]:
        """Return the devices that carry an interface now: not the ports that it carries."""
        link = self._links[name]
        named = {word for stanza in self._of(name) for word in stanza.words("bridge-ports")}
        named.update(self.interfaces[name].lowers if name in self.interfaces else ())
        ports = (
            port.name
            for port in self._links.values()
            if port.master == name
            if link.kind == BOND or port.name in named or not (port.is_veth or port.kind == TAP)
        )
        return (link.parent,) if link.parent else tuple(ports)

    def _with_uppers(self, changed: Iterable[str]) -> set[str]:
        """Add what is above the changed interfaces, and the NICs that a bond takes down."""
        edges = [(n, self._links[n].kind, self._lowers(n)) for n in self._links]
        edges += [(n, wanted.kind, wanted.lowers) for n, wanted in self.interfaces.items()]
        affected, size = set(changed), -1
        while size < (size := len(affected)):
            for name, kind, lowers in edges:
                if affected.intersection(lowers) and kind != TAP:
                    affected.add(name)
                if name in affected and kind == BOND:
                    affected.update(lowers)
        return affected

    def _find_disturbed(self) -> None:
        for link in self._links.values():
            below = link.master or link.parent
            if link.name in self._affected:
                self.disturbed += (f"the address {own} on {link.name}" for own in link.addresses)
                self.disturbed += [f"the SR-IOV functions of {link.name}"] * link.has_vfs
            elif below in self._affected and link.name.startswith(UPLINK_PORT):
                self.disturbed.append(f"an uplink on {below}")
            elif below in self._affected and link.name not in self._lowers(below):
                self.obstacles.append(f"{link.name} is connected to {below}")
        for vlan, bridge in self._taken_vlans():
            self.obstacles += (
                f"{vlan.name} would take VLAN {vlan.tag} away from {port.name} on {bridge.name}"
                for port in self._links.values()
                if port.master == bridge.name and port.kind == TAP
                if (vlan.tag in port.vlans if bridge.vlan_aware else not port.is_filtered)
            )
        needs_all = bool(self.disturbed)
        self.disturbed += self.obstacles
        if needs_all and (guests := self._machine.guests):
            self.obstacles.append(f"guests are running ({len(guests)}, such as {min(guests)})")

    def _taken_vlans(self) -> Iterator[tuple[Interface, Link]]:
        """Yield each new VLAN on a bridge's port: the bridge no longer gets its tag."""
        for vlan in self.interfaces.values():
            if vlan.kind == VLAN and vlan.name in self._affected:
                for parent in filter(None, map(self._links.get, vlan.lowers)):
                    if (bridge := self._links.get(parent.master)) and bridge.kind == BRIDGE:
                        yield vlan, bridge

    def _configuration_faults(self) -> Iterator[str]:
        for manager in self._machine.managers:
            yield f"{manager} configures this node: move its settings to {stanzas.MAIN} first"
        for line in stanzas.unsupported(self._machine.files):
            yield f"ifupdown2 cannot read {line}"
        options = {line for wanted in self.interfaces.values() for line in wanted.options}
        for stanza in self._stanzas:
            name = stanza.name
            if stanza.method == "dhcp":
                yield f"{name} is configured by DHCP: give it a static address first"
            elif stanza.words("bond-master", "slaves"):
                yield f"ifupdown2 cannot read the stanza of {name}: give the bond `bond-slaves`"
            elif name not in self._owned and stanza.method not in _METHODS:
                yield f"ifupdown2 cannot read the stanza of {name}: declare it, or remove it"
            elif name in self.interfaces and not stanza.is_ours:
                yield from (
                    f"the stanza of {name} has `{line}`, which would be lost: add it to `options`, "
                    "or remove it"
                    for line in stanza.lines
                    if not _REPLACED.fullmatch(line) and line not in options
                )

    def _address_faults(self) -> Iterator[str]:
        others = [link for link in self._links.values() if link.name not in self._owned]
        after: list[Interface | Link] = [*self.interfaces.values(), *others]
        present = {_ip(address) for link in self._links.values() for address in link.addresses}
        remaining = {_ip(address) for holder in after for address in holder.addresses}
        main = self._machine.kept.get("novacron_address", ())
        if main and not (present | remaining).intersection(main):
            yield (
                f"novacron_address is {', '.join(main)} on the node, which is none of its static "
                "addresses: declare it, or correct /etc/hosts"
            )
        for variable, ips in self._machine.kept.items():
            for ip in sorted(present.intersection(ips) - remaining):
                yield f"the declaration drops {variable} ({ip}): give that address to an interface"
        declared = {_ip(own) for wanted in self.interfaces.values() for own in wanted.addresses}
        for link in others:
            for ip in sorted(declared.intersection(map(_ip, link.addresses))):
                yield f"{ip} is also on {link.name}: declare {link.name} without it, or as null"
        for is_ipv6 in (False, True):
            routes = [(h, gw) for h in after for gw in h.gateways if (":" in gw) == is_ipv6]
            if len(routes) > 1 and isinstance(routes[0][0], Interface):
                shown = " and ".join(f"{gateway} on {holder.name}" for holder, gateway in routes)
                yield f"there are two gateways, {shown}: keep one"

    def _neighbour_faults(self) -> Iterator[str]:
        """Yield the conflicts with interfaces that are not declared."""
        for name in sorted(self._affected & set(self._links)):
            if self._links[name].kind != NIC and not (
                self._of(name) or self._is_implied_vlan(name)
            ):
                yield f"{name} has no stanza, so a rollback could not restore it: delete it first"
            elif name not in self._owned and (lost := self._removed & set(self._lowers(name))):
                yield f"{name} needs {min(lost)}: declare both, or declare {name} as null"
        users = {
            port: stanza.name
            for stanza in self._stanzas
            for port in stanza.words("bridge-ports", "bond-slaves")
        }
        users |= {link.name: link.master for link in self._links.values() if link.master}
        for port, user in users.items():
            if user not in self._owned and (master := self._master(port)):
                yield f"{port} is used twice, by {master} and {user}: declare {user} as null"

    def _carried(self) -> dict[str, list[str]]:
        """Return the old DNS settings, for the interface with the gateway, or the first address."""
        old = (stanza for stanza in self._stanzas if stanza.name in self._owned)
        lines = [
            line
            for stanza in old
            for line in stanza.lines[: stanza.options_at]
            if line[:4] == "dns-"
        ]
        heirs = sorted(self.interfaces.values(), key=lambda it: (not it.gateways, not it.addresses))
        return {heir.name: list(dict.fromkeys(lines)) for heir in heirs[:1]}

    def _master(self, name: str) -> str:
        uppers = self.interfaces.values()
        return next((up.name for up in uppers if up.kind != VLAN and name in up.lowers), "")

    def _of(self, name: str) -> list[stanzas.Stanza]:
        return [stanza for stanza in self._stanzas if stanza.name == name]

    def _is_implied_vlan(self, name: str) -> bool:
        """Return whether a bridge's stanza creates a VLAN, by naming it as its port."""
        is_port = any(name in stanza.words("bridge-ports") for stanza in self._stanzas)
        return is_port and self._links[name].kind == VLAN

    def _ips_of(self, name: str) -> set[str]:
        return {_ip(word).lower() for stanza in self._of(name) for word in stanza.words("address")}

    def _configured_ips(self) -> set[str]:
        named = {_ip(word).lower() for stanza in self._stanzas for word in stanza.words("address")}
        return named.union(*self._machine.kept.values())


def _upwards(graph: Mapping[str, Sequence[str]]) -> list[str]:
    order = TopologicalSorter(dict(sorted(graph.items()))).static_order()
    return [name for name in order if name in graph]


def _ip(address: str) -> str:
    return address.partition("/")[0]


def _shown(value: Any) -> str:
    return (" ".join(value) or "none") if isinstance(value, list) else str(value).lower()

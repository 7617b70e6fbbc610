"""Checks ``agent_interfaces``, and completes it with the devices and MTUs that it implies."""

from __future__ import annotations

import ipaddress
import re
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from graphlib import CycleError, TopologicalSorter
from typing import Any

from .kernel import BOND, BRIDGE, NIC, VLAN, Link
from .stanzas import normal

BOND_MODES = (
    *("active-backup", "802.3ad", "balance-xor", "balance-tlb", "balance-alb", "balance-rr"),
    "broadcast",
)
DEFAULT_MTU = 1500
# IPv6 needs 1280.
MTUS = range(1280, 65536)
_COMMON_KEYS = ("address", "gateway", "mtu", "options")
_KEYS = {BOND: (BOND, "mode"), BRIDGE: (BRIDGE, "vlan_aware"), VLAN: (VLAN,), NIC: ()}
# ifupdown2's options that the keys above set, or that start another stanza.
_RESERVED_OPTION = re.compile(
    r"address|netmask|gateway|mtu|bond-(slaves|mode)|bridge-(ports.*|vlan-aware)|vlan(-.*)?"
    r"|iface|auto|allow.*|source.*|mapping"
)
_NAME = re.compile(r"[A-Za-z][A-Za-z0-9_.-]{0,14}")
_MAC = re.compile(r"([0-9a-f]{2}:){5}[0-9a-f]{2}", re.I)
_TAGGED = re.compile(r"(.+)\.([0-9]+)")
# Of libvirt, Open vSwitch and NovaCron.
_RESERVED_NAME = re.compile(r"lo|br-int|ovs-system|(virbr|vnet|nc-|ncup|ncdn|ncbr).*")


@dataclass
class Interface:
    """What an interface should be. ``lowers`` are its ports, or a VLAN's parent."""

    name: str
    kind: str = NIC
    lowers: tuple[str, ...] = ()
    tag: int = 0
    mode: str = ""
    vlan_aware: bool = False
    mtu: int = 0
    addresses: tuple[str, ...] = ()
    gateways: tuple[str, ...] = ()
    options: tuple[str, ...] = ()


class Declaration:
    """``interfaces`` are ordered from the NICs upwards; ``absent`` ones are to be removed.

    A bond or a VLAN's parent that is only referred to stays as it is, if it is one of the
    ``configured`` interfaces, which have a stanza of somebody else.
    """

    def __init__(
        self, declared: Mapping[Any, Any], links: Mapping[str, Link], configured: Collection[str]
    ) -> None:
        self.faults: list[str] = []
        self.interfaces: dict[str, Interface] = {}
        self.absent: set[str] = set()
        self._links = links
        for key, settings in declared.items():
            name = self._name(str(key), key)
            if name in self.interfaces or name in self.absent:
                self.faults.append(f"{name} is declared twice: keep one declaration")
            elif name and settings is None:
                self.absent.add(name)
            elif name:
                self.interfaces[name] = self._interface(name, settings)
        self._add_implied(configured)
        self.faults += (*self._port_faults(), *self._address_faults())
        if self._sort():
            self._set_mtus()

    def _interface(self, name: str, settings: Any) -> Interface:
        if not isinstance(settings, Mapping):
            self.faults.append(f"{name}: use a mapping such as {{bridge: eno1}}, or null")
            settings = {}
        kinds = [kind for kind in (BOND, BRIDGE, VLAN) if kind in settings]
        kind = kinds[0] if kinds else VLAN if _TAGGED.fullmatch(name) else NIC
        allowed = (*_KEYS[kind], *_COMMON_KEYS)
        self.faults += (
            f"{name}: {key!r} is not a key of a {kind}: use {', '.join(allowed)}"
            for key in settings
            if key not in allowed
        )
        made = Interface(name, kind)
        if kind == VLAN:
            made.lowers, made.tag = self._vlan(name, settings.get(VLAN, name))
        elif kind == NIC and not self._is_nic(name):
            self.faults.append(f"{name} is no NIC of this node ({self._nics()}), bond or bridge")
        elif kind != NIC and settings[kind] != "none":
            names = (self._name(name, port) for port in _listed(settings[kind]))
            made.lowers = tuple(filter(None, names))
        if kind == BOND:
            made.mode = settings.get("mode", BOND_MODES[0])
        made.vlan_aware, made.mtu = settings.get("vlan_aware", False), settings.get("mtu", 0)
        self._check_values(made, settings)
        made.addresses = self._addresses(name, "address", settings)
        made.gateways = self._addresses(name, "gateway", settings)
        made.options = self._options(name, settings)
        return made

    def _check_values(self, made: Interface, settings: Mapping[str, Any]) -> None:
        # Jinja may have made a number a string.
        mtu = int(made.mtu) if str(made.mtu).isdecimal() else -1
        made.mtu = mtu if mtu in MTUS else 0
        ports = _listed(settings.get(made.kind))
        rules = (
            ("mtu" in settings and not made.mtu, f"set mtu to {MTUS[0]} to {MTUS[-1]}"),
            (not isinstance(made.vlan_aware, bool), "set vlan_aware to true or false"),
            (made.kind == BOND and ports in ([], ["none"]), "list the NICs of the bond"),
            (
                made.kind == BOND and made.mode not in BOND_MODES,
                f"set mode to one of {', '.join(BOND_MODES)}",
            ),
            (
                made.kind == BRIDGE and len(ports) != 1,
                "give the bridge one port, or `none`. Several NICs need a bond",
            ),
        )
        self.faults += (f"{made.name}: {remedy}" for is_broken, remedy in rules if is_broken)

    def _name(self, owner: str, value: Any) -> str:
        """Return an interface's name, with a MAC replaced by its NIC; empty after a fault."""
        if not isinstance(value, str):
            self.faults.append(f"{owner}: {value!r} is not a name. Put MACs in quotes")
            return ""
        first, dot, tag = value.partition(".")
        if _MAC.fullmatch(first):
            nics = [n for n, link in self._links.items() if link.mac == first.lower()]
            if len(nics := [name for name in nics if self._is_nic(name)]) != 1:
                self.faults.append(f"{owner}: not one NIC has the MAC {first} ({self._nics()})")
                return ""
            value = f"{nics[0]}{dot}{tag}"
        if not _NAME.fullmatch(value) or _RESERVED_NAME.fullmatch(value):
            self.faults.append(
                f"{owner}: the name {value!r} is invalid or reserved. Use at most 15 letters, "
                "digits, dots and hyphens; a VLAN can get a shorter one: vlan20: {vlan: NIC.20}"
            )
            return ""
        return str(value)

    def _vlan(self, name: str, value: Any) -> tuple[tuple[str, ...], int]:
        tagged = _TAGGED.fullmatch(str(value))
        if tagged is None or not 1 <= int(tagged[2]) <= 4094:
            self.faults.append(f"{name}: write a VLAN as PARENT.TAG, with a tag from 1 to 4094")
            return (), 0
        return tuple(filter(None, [self._name(name, tagged[1])])), int(tagged[2])

    def _addresses(self, name: str, key: str, settings: Mapping[str, Any]) -> tuple[str, ...]:
        found = []
        for value in map(str, _listed(settings.get(key))):
            try:
                address = ipaddress.ip_interface(value)
            except ValueError:
                address = None
            if address is None or ("/" in value) != (key == "address") or "%" in value:
                example = "10.0.0.11/24" if key == "address" else "10.0.0.1"
                self.faults.append(f"{name}: the {key} {value!r} is not of the form {example}")
            else:
                found.append(str(address if key == "address" else address.ip))
        return tuple(found)

    def _options(self, name: str, settings: Mapping[str, Any]) -> tuple[str, ...]:
        found = []
        for line in map(str, _listed(settings.get("options"))):
            is_line = len(line.split()) > 1 and line.isprintable() and "\\" not in line
            if is_line and not _RESERVED_OPTION.fullmatch(normal(line).split()[0]):
                found.append(normal(line))
            else:
                self.faults.append(
                    f"{name}: the option {line!r} is invalid. Use one line of ifupdown2, such as "
                    "`bond-lacp-rate 1`, without a backslash, for what no key sets"
                )
        return tuple(found)

    def _add_implied(self, configured: Collection[str]) -> None:
        pending = list(self.interfaces.values())
        while pending:
            upper = pending.pop()
            for name in upper.lowers:
                is_taken_over = upper.kind != VLAN and self._is_nic(name)
                stays = name in configured and name in self._links and not is_taken_over
                if name in self.absent:
                    self.faults.append(f"{upper.name} needs {name}, which is declared as null")
                elif name in self.interfaces or stays:
                    continue
                elif self._is_nic(name) or _TAGGED.fullmatch(name):
                    pending.append(self.interfaces.setdefault(name, self._interface(name, {})))
                else:
                    self.faults.append(
                        f"{upper.name}: {name} is neither declared nor a NIC ({self._nics()})"
                    )

    def _port_faults(self) -> Iterator[str]:
        masters, vlans = defaultdict(list), defaultdict(list)
        for upper in self.interfaces.values():
            for name in upper.lowers:
                if upper.kind == VLAN:
                    vlans[name, upper.tag].append(upper.name)
                    continue
                masters[name].append(upper)
                port = self.interfaces.get(name) or self._links.get(name)
                if port and (port.kind == BRIDGE or (upper.kind == BOND and port.kind != NIC)):
                    yield f"{upper.name}: a {port.kind} such as {name} cannot be its port"
                elif port and port.addresses:
                    yield f"{name} is a port of {upper.name}: move its address there"
        for name, uppers in masters.items():
            if len(uppers) > 1:
                names = " and ".join(upper.name for upper in uppers)
                yield f"{name} is used twice, by {names}: use a VLAN such as {name}.20 for one"
        for (name, tag), users in vlans.items():
            if len(users) > 1:
                yield f"VLAN {tag} of {name} is declared twice, as {' and '.join(users)}"
            if bonds := [upper.name for upper in masters.get(name, ()) if upper.kind == BOND]:
                yield f"{users[0]}: {name} is a port of {bonds[0]}, so use {bonds[0]}.{tag}"

    def _address_faults(self) -> Iterator[str]:
        holders: dict[str, str] = {}
        for interface in self.interfaces.values():
            for address in interface.addresses:
                if (ip := address.partition("/")[0]) in holders:
                    yield f"{ip} is declared twice, for {holders[ip]} and {interface.name}"
                holders[ip] = interface.name
            for gateway in interface.gateways:
                if not any((":" in own) == (":" in gateway) for own in interface.addresses):
                    yield f"{interface.name}: the gateway {gateway} needs an address beside it"

    def _sort(self) -> bool:
        graph = {name: self.interfaces[name].lowers for name in sorted(self.interfaces)}
        try:
            order = list(TopologicalSorter(graph).static_order())
        except CycleError as error:
            self.faults.append(f"{' on '.join(error.args[1])} is a loop: base it on a NIC")
            return False
        self.interfaces = {name: self.interfaces[name] for name in order if name in graph}
        return True

    def _set_mtus(self) -> None:
        """Pass declared MTUs upwards as defaults, and raise the devices below that have none."""
        declared = {name for name, interface in self.interfaces.items() if interface.mtu}
        for upper in self.interfaces.values():
            below = [self.interfaces.get(name) or self._links.get(name) for name in upper.lowers]
            upper.mtu = upper.mtu or min((low.mtu for low in below if low and low.mtu), default=0)
        for upper in reversed(self.interfaces.values()):
            upper.mtu = upper.mtu or DEFAULT_MTU
            if upper.kind == NIC and upper.mtu > self._links.get(upper.name, Link("")).max_mtu:
                limit = self._links[upper.name].max_mtu
                self.faults.append(f"{upper.name} supports an MTU of at most {limit}: lower it")
            for name in upper.lowers:
                lower = self.interfaces.get(name) or self._links.get(name)
                if isinstance(lower, Interface) and name not in declared:
                    least = lower.mtu or (0 if upper.kind == BOND else DEFAULT_MTU)
                    lower.mtu = max(upper.mtu, least)
                elif lower and lower.mtu < upper.mtu:
                    self.faults.append(
                        f"{upper.name} needs an MTU of {upper.mtu}, but {name} below it has "
                        f"{lower.mtu}: declare {name} with mtu: {upper.mtu}"
                    )
                elif lower and upper.kind == BOND and lower.mtu != upper.mtu:
                    self.faults.append(f"{name} gets the MTU of {upper.name}: declare it there")

    def _is_nic(self, name: str) -> bool:
        return name in self._links and self._links[name].kind == NIC

    def _nics(self) -> str:
        names = [name for name in self._links if self._is_nic(name)]
        shown = (f"{n} {self._links[n].mac}" for n in names if not _RESERVED_NAME.fullmatch(n))
        return f"it has {', '.join(shown)}"


def _listed(value: Any) -> list[Any]:
    return [] if value is None else list(value) if isinstance(value, list | tuple) else [value]

"""Compares guests' taps with their bridges in the kernel; ``tap_repair.py`` reattaches them.

A bridge that is created again, as by a restart of the node's networking, has lost its taps, and
libvirt neither notices nor shows that. Ports of Open vSwitch are left to OVN's own check.
"""

from __future__ import annotations

import asyncio
import functools
import logging
import os
from collections.abc import Iterator
from pathlib import Path

import libvirt
from lxml import etree
from msgspec import Struct
from msgspec.structs import replace

from agent.hypervisor.network_names import DETOUR_BRIDGE, nat_bridge
from agent.hypervisor.port import DomainListener
from agent.libvirt.connection import CALL_TIMEOUT_S, LibvirtLink
from agent.libvirt.connection_pool import ConnectionPool
from agent.libvirt.domains.hung import xml_of
from agent.libvirt.domains.lifecycle import check_generation, find_domain
from agent.libvirt.node.networks import NodeNetworks, vlan_fault
from agent.libvirt.node.tap_repair import read_detours, reattach
from shared.errors import HypervisorError
from shared.parts.attachments import Port

log = logging.getLogger("agent.libvirt.taps")

# While all is well, a poll lists each bridge's ports once, and does not call libvirt.
POLL_PERIOD_S = 3.0
_STARTING = [libvirt.VIR_DOMAIN_PAUSED, libvirt.VIR_DOMAIN_PAUSED_STARTING_UP]
_IFF_UP = 0x1
_DETACHED = "its tap is not attached to its bridge"


class Tap(Struct, frozen=True, kw_only=True):
    """The tap of a running NIC, and its bridge. ``unfinished``: it is being reattached."""

    mac: str
    name: str
    bridge: str
    has_vlan: bool = False
    is_trunk: bool = False
    unfinished: bool = False


class _Guest:
    """``taps`` is None until they are read; ``faults`` has the last result for each."""

    def __init__(self) -> None:
        self.taps: tuple[Tap, ...] | None = None
        self.faults: tuple[str, ...] = ()


class LibvirtTaps:
    """``pool`` is the one thread that changes running NICs, so no repair undoes a new filter."""

    def __init__(
        self, link: LibvirtLink, pool: ConnectionPool, networks: NodeNetworks, devices: Path
    ) -> None:
        self._link = link
        self._pool = pool
        self._networks = networks
        self._devices = devices
        self._guests: dict[str, _Guest] = {}

    def forget(self, name: str = "") -> None:
        """Have the taps of a domain, or of all, read again."""
        if name:
            self._guests.pop(name, None)
        else:
            self._guests.clear()

    async def run(self, notify: DomainListener) -> None:
        """Announce each domain whose tap leaves its bridge or can return, until cancelled."""
        while True:
            await asyncio.sleep(POLL_PERIOD_S)
            members: dict[str, set[str]] = {}
            for name, guest in list(self._guests.items()):
                taps, before = guest.taps or (), guest.faults
                for bridge in {tap.bridge for tap in taps} - members.keys():
                    members[bridge] = _members(self._devices / bridge)
                if any(before) or any(tap.name not in members[tap.bridge] for tap in taps):
                    self._compare(guest)
                if guest.faults != before:
                    notify(name)

    async def check(self, name: str, generation: int | None, ports: tuple[Port, ...]) -> str | None:
        """Do as ``agent.hypervisor.port.Hypervisor.check_taps`` says."""
        guest = self._guests.setdefault(name, _Guest())
        if guest.taps is not None and not self._compare(guest):
            return ""
        failure = ""
        try:
            # Another tool may have moved the NIC, for which libvirt sends no event.
            guest.taps = await self._link.read(functools.partial(_read_taps, name=name))
            if self._compare(guest) and generation is not None and self._is_repairable(guest):
                # After a failure, a tap may be in its bridge without its VLAN or its link.
                guest.taps = tuple(
                    replace(tap, unfinished=True) if fault == _DETACHED else tap
                    for tap, fault in zip(guest.taps, guest.faults, strict=True)
                )
                repair = functools.partial(self._repair, name, generation, ports)
                guest.taps = await self._link.call(self._pool, repair, CALL_TIMEOUT_S)
        except HypervisorError as error:
            log.warning("%s: its taps cannot be checked or reattached: %s", name, error)
            failure = f"; the repair failed: {error}"
        if guest.taps is None:
            return None
        self._compare(guest)
        found = zip(guest.taps, guest.faults, strict=True)
        faults = "; ".join(f"NIC {tap.mac}: {fault}" for tap, fault in found if fault)
        return faults and faults + failure

    def _compare(self, guest: _Guest) -> bool:
        """Update a guest's faults, and return whether it has any."""
        guest.faults = tuple(fault_of(self._devices, tap) for tap in guest.taps or ())
        return any(guest.faults)

    def _is_repairable(self, guest: _Guest) -> bool:
        bridges = (tap.bridge for tap in guest.taps or ())
        return _DETACHED in guest.faults or any(map(self._networks.is_stopped, bridges))

    def _repair(
        self, name: str, generation: int, ports: tuple[Port, ...], connection: libvirt.virConnect
    ) -> tuple[Tap, ...]:
        domain = find_domain(connection, name)
        if domain is None:
            return ()
        check_generation(domain, name, generation)
        for tap in _read_taps(connection, name):
            for port in ports if self._networks.is_stopped(tap.bridge) else ():
                if port.nat is not None and nat_bridge(port.network) == tap.bridge:
                    self._networks.bridge_of(connection, port)
            if fault_of(self._devices, tap) == _DETACHED:
                reattach(domain, tap.mac)
                log.warning("%s: tap %s was reattached to bridge %s", name, tap.name, tap.bridge)
        return _read_taps(connection, name)


def fault_of(devices: Path, tap: Tap) -> str:
    """Return why a tap carries no traffic to its network; empty if it does.

    Only a tap that is in no bridge is reattached: somebody may have chosen another on purpose.
    """
    bridge, device = devices / tap.bridge, devices / tap.name
    if not (bridge / "bridge").is_dir():
        return f"bridge {tap.bridge} does not exist"
    if not _is_up(bridge):
        return f"bridge {tap.bridge} is down"
    if tap.has_vlan and (fault := vlan_fault(bridge, is_trunk=tap.is_trunk)):
        return fault
    if not _is_up(device):
        return f"its tap {tap.name} is {'down' if device.exists() else 'missing'}"
    try:
        master = (device / "master").readlink().name
    except OSError:
        return _DETACHED
    if master not in (tap.bridge, DETOUR_BRIDGE):
        return f"its tap {tap.name} is in {master} instead of bridge {tap.bridge}"
    return _DETACHED if tap.unfinished or master == DETOUR_BRIDGE else ""


def _read_taps(connection: libvirt.virConnect, name: str) -> tuple[Tap, ...]:
    domain = find_domain(connection, name)
    if domain is None or domain.ID() < 0 or domain.state() == _STARTING:
        return ()
    return tuple(_taps_in(etree.fromstring(xml_of(domain)), read_detours(domain)))


def _taps_in(root: etree._Element, detours: dict[str, dict[str, str]]) -> Iterator[Tap]:
    for interface in root.iterfind("./devices/interface"):
        mac, source, target = (interface.find(tag) for tag in ("mac", "source", "target"))
        if mac is None or source is None or target is None:
            continue
        address, bridge = mac.get("address", ""), source.get("bridge", "")
        if bridge == DETOUR_BRIDGE and address in detours:
            bridge = detours[address]["bridge"]
        if bridge and interface.find("virtualport") is None:
            yield Tap(
                mac=address,
                name=target.get("dev", ""),
                bridge=bridge,
                has_vlan=interface.find("vlan") is not None,
                is_trunk=interface.find("vlan[@trunk='yes']") is not None,
                unfinished=address in detours,
            )


def _members(bridge: Path) -> set[str]:
    try:
        return set(os.listdir(bridge / "brif"))  # noqa: PTH208 - needs no object for each port
    except OSError:
        return set()


def _is_up(device: Path) -> bool:
    try:
        return bool(int((device / "flags").read_text(), 16) & _IFF_UP)
    except OSError:
        return False

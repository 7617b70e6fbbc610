"""Implements the port ``HotPlug`` over libvirt.

Each change goes into the metadata or the persistent definition before QEMU gets it. If libvirtd
dies in between, QEMU may have a *lost* device, which the live XML lacks. The difference shows
that. A note shows that the XML may list a device too many. Only then is QEMU itself asked.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, TypeVar

import libvirt

from agent.hypervisor.port import DomainDefinition
from agent.libvirt.connection import LibvirtLink
from agent.libvirt.domains.guest_agents import LibvirtGuestAgents
from agent.libvirt.domains.hung import QemuBusy
from agent.libvirt.domains.lifecycle import check_generation
from agent.libvirt.live import limits, nics, online, size
from agent.libvirt.live.qemu import definition_root
from agent.libvirt.node.firewalls import LibvirtFirewalls
from agent.libvirt.node.networks import NodeNetworks
from agent.libvirt.node.nic_filters import nics_lock
from agent.libvirt.node.open_vswitch import OpenVswitch
from agent.libvirt.xml.limits import cpu_limit_of
from shared.errors import DomainNotFound, HypervisorUnavailable
from shared.parts.live.changes import Link, LiveHardware, OnlineSize

T = TypeVar("T")


class LibvirtHotPlug:
    def __init__(
        self,
        link: LibvirtLink,
        firewalls: LibvirtFirewalls,
        networks: NodeNetworks,
        switch: OpenVswitch,
        agents: LibvirtGuestAgents,
    ) -> None:
        self._link = link
        self._firewalls = firewalls
        self._networks = networks
        self._switch = switch
        self._agents = agents

    async def read(self, name: str, generation: int) -> LiveHardware:
        return await _call(self._link.read_job, name, generation, _read)

    async def add_vcpus(self, name: str, generation: int, count: int) -> None:
        await self._act(name, generation, partial(size.add_vcpus, count=count))

    async def add_memory(self, name: str, generation: int, size_mib: int, slot: int) -> None:
        await self._act(name, generation, partial(size.add_memory, size_mib=size_mib, slot=slot))

    async def bring_online(self, name: str, generation: int) -> OnlineSize:
        return await self._agents.ask(name, generation, online.bring_online)

    async def add_nic(self, definition: DomainDefinition, mac: str) -> None:
        index = [port.mac for port in definition.ports].index(mac)

        def add(domain: libvirt.virDomain) -> None:
            bridge = self._networks.bridge_of(domain.connect(), definition.ports[index])
            nics.add(domain, definition, index, bridge)

        if definition.has_own_filter(definition.ports[index]):
            await self._firewalls.prepare(definition)
        with self._switch.plugging():
            await self._act(definition.name, definition.generation, add)

    async def remove_nic(self, name: str, generation: int, mac: str) -> None:
        await self._act(name, generation, partial(nics.remove, mac=mac))

    async def set_link(self, name: str, generation: int, mac: str, link: Link) -> None:
        await self._act(name, generation, partial(nics.set_link, mac=mac, link=link))

    async def limit_nic(self, name: str, generation: int, mac: str, mbit_per_s: int) -> None:
        def limit(domain: libvirt.virDomain) -> None:
            with nics_lock(name):
                limits.limit_nic(domain, mac, mbit_per_s)

        await self._act(name, generation, limit)

    async def limit_cpu(self, name: str, generation: int, cpus: float) -> None:
        await self._act(name, generation, partial(limits.limit_cpu, cpus=cpus))

    async def _act(
        self, name: str, generation: int, act: Callable[[libvirt.virDomain], None]
    ) -> None:
        await _call(self._link.act, name, generation, act)


async def _call(
    run: Callable[[Callable[[libvirt.virConnect], T]], Awaitable[Any]],
    name: str,
    generation: int,
    function: Callable[[libvirt.virDomain], T],
) -> T:
    """Call ``function`` with a running domain of exactly that generation."""

    def call(connection: libvirt.virConnect) -> T:
        domain = connection.lookupByName(name)
        check_generation(domain, name, generation)
        try:
            if domain.isActive():
                return function(domain)
        except libvirt.libvirtError as error:
            if error.get_error_code() == libvirt.VIR_ERR_OPERATION_TIMEOUT:
                raise QemuBusy(str(error)) from error
            if domain.isActive():
                raise
        raise DomainNotFound(f"domain {name!r} is not running")

    try:
        result: T = await run(call)
    except QemuBusy as error:
        # Raised in the thread, this error would end the connection to libvirtd for all VMs.
        raise HypervisorUnavailable(str(error)) from error
    return result


def _read(domain: libvirt.virDomain) -> LiveHardware:
    root = definition_root(domain)
    vcpus, memory_mib, slots = size.read(domain, root)
    return LiveHardware(
        vcpus=vcpus,
        memory_mib=memory_mib,
        dimms=len(slots),
        cpu_limit=cpu_limit_of(root),
        nics=nics.read(domain, root),
    )

"""Implements the port ``GuestFirewalls``; loads ``nic_filters.py`` only when a NIC needs it."""

from __future__ import annotations

import os
from collections.abc import Collection
from functools import cached_property, partial
from typing import TYPE_CHECKING

import libvirt

from agent.hypervisor.port import DomainDefinition
from agent.libvirt.connection import LibvirtLink
from agent.libvirt.connection_pool import LibvirtCall
from agent.libvirt.settings import BRIDGE_SYSCTLS, LibvirtSettings
from agent.libvirt.xml.nwfilter import NIC_PREFIX
from shared.errors import HypervisorError
from shared.parts.firewall import NO_BRIDGE_FIREWALL
from shared.runtime.timeouts import TIMEOUT_FACTOR

if TYPE_CHECKING:
    from agent.libvirt.node.nic_filters import NicFilters

# libvirt runs iptables up to twelve times for each rule; see docs/bridge-firewall.md.
APPLY_TIMEOUT_S = 900.0 * TIMEOUT_FACTOR


class LibvirtFirewalls:
    """Calls run one at a time and in order, so an older definition never overwrites a newer one."""

    def __init__(self, link: LibvirtLink, settings: LibvirtSettings) -> None:
        self._link = link
        # The one for VLANs is off by default, so most nodes read only that one.
        names = sorted(BRIDGE_SYSCTLS, key=lambda name: "vlan" not in name)
        self._sysctls = [str(settings.bridge_sysctl_dir / name) for name in names]
        self.pool = link.add_connection_pool("filter", 1)
        self._vm_ids: frozenset[str] = frozenset()

    def filters_bridges(self) -> bool:
        try:
            return all(map(_is_on, self._sysctls))
        except OSError:
            return False  # br_netfilter is not loaded

    def has_filters(self, vm_id: str) -> bool:
        return vm_id in self._vm_ids

    def read_names(self, connection: libvirt.virConnect) -> None:
        """Find out which VMs have filters. Blocks."""
        try:
            names = connection.listNWFilters()
        except libvirt.libvirtError as error:
            if error.get_error_code() != libvirt.VIR_ERR_NO_SUPPORT:
                raise
            names = []
        self._vm_ids = frozenset(
            name.removeprefix(NIC_PREFIX).rpartition("-")[0]
            for name in names
            if name.startswith(NIC_PREFIX)
        )

    async def prepare(self, definition: DomainDefinition) -> None:
        """Store the filters of a guest that is to start or arrive; raise unless they will work."""
        if definition.firewalls and not self.filters_bridges():
            raise HypervisorError(NO_BRIDGE_FIREWALL)
        await self.store(definition)

    async def store(self, definition: DomainDefinition) -> None:
        # What an earlier guest was allowed may still be in the shared filter.
        has_old = self.has_filters(definition.vm_id) and not definition.adopted
        if has_old or any(map(definition.has_own_filter, definition.ports)):
            await self._call(partial(self._filters.store, definition=definition))

    async def apply(self, definition: DomainDefinition, *, migrating: bool) -> None:
        await self._call(partial(self._filters.apply, definition=definition, migrating=migrating))

    async def remove_unused(self, vm_ids: Collection[str]) -> None:
        if unwanted := self._vm_ids.difference(vm_ids):
            await self._call(partial(self._filters.remove_unused, vm_ids=unwanted))

    @cached_property
    def _filters(self) -> NicFilters:
        from agent.libvirt.node.nic_filters import NicFilters

        return NicFilters()

    async def _call(self, function: LibvirtCall[None]) -> None:
        def call(connection: libvirt.virConnect) -> None:
            try:
                function(connection)
            finally:
                self.read_names(connection)

        await self._link.call(self.pool, call, APPLY_TIMEOUT_S)


def _is_on(sysctl: str) -> bool:
    """Read without a file object, which costs an idle agent measurable CPU time once a second."""
    descriptor = os.open(sysctl, os.O_RDONLY)
    try:
        return os.read(descriptor, 1) == b"1"
    finally:
        os.close(descriptor)

"""Implements the port ``GuestFirewalls`` in memory."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection

from agent.hypervisor.port import DomainDefinition
from agent.simulated.node import SimulatedNodeState
from shared.errors import HypervisorError
from shared.parts.firewall import ADOPTED_IS_UNFILTERED, FIRST_GROUP_WAITS, NO_BRIDGE_FIREWALL


class SimulatedFirewalls:
    def __init__(
        self,
        state: SimulatedNodeState,
        call: Callable[[str, str, Callable[[], None]], Awaitable[None]],
    ) -> None:
        self._state = state
        self._call = call

    def filters_bridges(self) -> bool:
        return self._state.filters_bridges

    def has_filters(self, vm_id: str) -> bool:
        return vm_id in self._state.filters or vm_id in self._state.virtual_ips

    async def prepare(self, definition: DomainDefinition) -> None:
        if definition.firewalls and not self.filters_bridges():
            raise HypervisorError(NO_BRIDGE_FIREWALL)
        await self.store(definition)

    async def store(self, definition: DomainDefinition) -> None:
        has_old = definition.vm_id in self._state.virtual_ips and not definition.adopted
        if has_old or any(map(definition.has_own_filter, definition.ports)):
            await self._call("store_filters", definition.name, lambda: self._store(definition))

    async def apply(self, definition: DomainDefinition, *, migrating: bool) -> None:
        def apply() -> None:
            self._store(definition)
            domain = self._state.domains.get(definition.name)
            if domain is None or domain.incoming:
                return
            macs = {firewall.mac for firewall in definition.firewalls}
            if not domain.is_active():
                domain.filtered = macs
            elif macs - domain.filtered and (migrating or domain.migration is not None):
                raise HypervisorError(FIRST_GROUP_WAITS)
            domain.filtered |= macs
            if not domain.filtered and not migrating:
                del self._state.filters[definition.vm_id]

        await self._call("apply_filters", definition.name, apply)

    async def remove_unused(self, vm_ids: Collection[str]) -> None:
        used = {domain.name for domain in self._state.domains.values() if domain.filtered}
        for vm_id in self._state.filters.keys() - used - set(vm_ids):
            del self._state.filters[vm_id]
        for vm_id in self._state.virtual_ips.keys() - self._state.domains.keys() - set(vm_ids):
            del self._state.virtual_ips[vm_id]

    def _store(self, definition: DomainDefinition) -> None:
        if definition.adopted:
            raise HypervisorError(ADOPTED_IS_UNFILTERED)
        self._state.filters[definition.vm_id] = definition.firewalls
        self._state.virtual_ips.pop(definition.vm_id, None)
        if allowed := {ip for port in definition.ports if port.guarded for ip in port.virtual_ips}:
            self._state.virtual_ips[definition.vm_id] = allowed

"""Removes the NAT networks and NIC filters of this node that no VM here needs.

It waits until the leader has sent every VM of this node: until then any network may be needed.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable

from agent.hypervisor.port import Hypervisor
from shared.derived.vm_properties import ports_of
from shared.errors import HypervisorError
from shared.messages.protocol import Desired

log = logging.getLogger(__name__)

TRY_AGAIN_S = 30.0


class UnusedNetworks:
    """``desired`` returns the desired states of all VMs here."""

    def __init__(self, hypervisor: Hypervisor, desired: Callable[[], Iterable[Desired]]) -> None:
        self._hypervisor = hypervisor
        self._desired = desired
        self._all_vms_known = False
        self._due = asyncio.Event()

    def note_all_vms_known(self) -> None:
        """Note that the leader has sent every VM of this node."""
        self._all_vms_known = True
        self._due.set()

    def note_vm_removed(self) -> None:
        if self._all_vms_known:
            self._due.set()

    async def run(self) -> None:
        """Remove networks until cancelled."""
        while True:
            await self._due.wait()
            self._due.clear()
            try:
                await self._hypervisor.remove_networks(self._wanted())
                vm_ids = {desired.vm_id for desired in self._desired()}
                await self._hypervisor.firewalls.remove_unused(vm_ids)
            except HypervisorError as error:
                log.warning("cannot remove unused networks yet, and will retry: %s", error)
                await asyncio.sleep(TRY_AGAIN_S)
                self._due.set()

    def _wanted(self) -> frozenset[str]:
        return frozenset(
            port.network
            for desired in self._desired()
            for port in ports_of(desired.vm_id, desired.spec, desired.ports)
            if port.nat is not None
        )

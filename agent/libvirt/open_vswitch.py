"""Watches the Open vSwitch to which libvirt connects the NICs of overlay networks."""

from __future__ import annotations

import asyncio

from agent.hypervisor.ovn_faults import describe_faults
from agent.libvirt.settings import LibvirtSettings
from agent.ovn_host import OvnHost
from shared.ovn import OvnFacts


class OpenVswitch:
    def __init__(self, settings: LibvirtSettings) -> None:
        self._host = None if settings.ovn is None else OvnHost(settings.ovn, settings.network_dir)

    async def facts(self) -> OvnFacts | None:
        """Return the facts of OVN; None on a node without it."""
        host = self._host
        if host is None:
            return None
        release, faults = await asyncio.to_thread(lambda: (host.release(), host.faults()))
        return OvnFacts(
            release=release, address=host.address, mtu=host.mtu, fault=describe_faults(faults)
        )

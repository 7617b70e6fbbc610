"""Keeps libvirt from starting VMs with their node: they may run on another one by then."""

from __future__ import annotations

import asyncio
import logging

import libvirt

from agent.libvirt.connection import LibvirtLink
from agent.libvirt.domains.flushing import flush_definitions
from agent.libvirt.domains.lifecycle import metadata_of
from shared.errors import HypervisorError

log = logging.getLogger("agent.libvirt.autostarts")

PERIOD_S = 60.0


async def forbid_autostart(link: LibvirtLink) -> None:
    """Turn off the autostart of VMs, which others may have turned on, until cancelled."""
    while True:
        await asyncio.sleep(PERIOD_S)
        await link.wait_connected()
        try:
            for name in await link.act(turn_off):
                log.warning("%s: autostart was disabled again: only NovaCron starts VMs", name)
        except HypervisorError as error:
            log.info("the autostart check is postponed: %s", error)


def turn_off(connection: libvirt.virConnect) -> tuple[str, ...]:
    """Turn off the autostart of NovaCron's own domains; return the names of those that had it.

    An adopted domain's autostart is turned off when its VM is next reconciled, which also records
    the setting for the domain's release.
    """
    changed = []
    for domain in connection.listAllDomains(libvirt.VIR_CONNECT_LIST_DOMAINS_AUTOSTART):
        metadata = metadata_of(domain)
        if metadata is not None and metadata.vm_id == domain.name():
            domain.setAutostart(0)
            flush_definitions()
            changed.append(domain.name())
    return tuple(changed)

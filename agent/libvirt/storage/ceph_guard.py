"""Checks Ceph before a call that would hang with it.

QEMU waits for Ceph in its main loop when it opens, describes, drains or closes an RBD image. Each
such call would block a thread of the agent and one of libvirtd, which other guests need.
"""

from __future__ import annotations

import libvirt

from agent.hypervisor.definitions import ceph_chains
from agent.libvirt.connection import LibvirtLink
from agent.libvirt.domains.hung import xml_of
from agent.libvirt.domains.lifecycle import find_domain
from agent.libvirt.storage.pools import LibvirtPools
from agent.libvirt.xml.domain import parse_xml
from shared.errors import DiskLocked, PoolSilent
from shared.parts.attachments import PoolFile


async def check_responding(link: LibvirtLink, pools: LibvirtPools, name: str) -> None:
    """Raise PoolSilent if a running domain has a disk in a Ceph pool that is down or full."""
    files = [file for chain in await _chains(link, pools, name, running=True) for file in chain]
    for pool in sorted({file.pool for file in files} & pools.ceph.keys()):
        # An agent that has restarted lacks the key until it reaches the leader.
        if (store := pools.ceph[pool]).client.key:
            await store.probe([file.name for file in files if file.pool == pool])


async def claim_disks(link: LibvirtLink, pools: LibvirtPools, name: str) -> None:
    """Prepare the Ceph disks of a stopped domain for its start. Raises DiskLocked."""
    for *_, top in await _chains(link, pools, name, running=False):
        if (store := pools.ceph.get(top.pool)) is not None:
            try:
                await store.claim(top.name)
            except PoolSilent as error:
                # The permit is used by now. For this error, the leader issues another.
                raise DiskLocked(str(error)) from error


async def _chains(
    link: LibvirtLink, pools: LibvirtPools, name: str, *, running: bool
) -> list[list[PoolFile]]:
    def read(connection: libvirt.virConnect) -> list[list[PoolFile]]:
        domain = find_domain(connection, name)
        if domain is None or bool(domain.isActive()) != running:
            return []
        root = parse_xml(xml_of(domain))
        return [] if root is None else ceph_chains(root)

    return await link.read(read) if pools.ceph else []

"""Enlarges volumes through a helper domain."""

from __future__ import annotations

import libvirt

from agent.hypervisor.disk_names import disk_target
from agent.hypervisor.restores import short_name
from agent.libvirt.domains.internal import HELPER_PREFIX
from agent.libvirt.storage import checkpoints
from agent.libvirt.storage.disk_domains import running_helper
from agent.libvirt.xml.disk_source import DiskSource
from agent.libvirt.xml.domain import disk_element
from shared.parts.attachments import PoolFile
from shared.parts.spec_parts import IoLimits


def grow_by_helper(
    connection: libvirt.virConnect, file: PoolFile, source: DiskSource, size_bytes: int
) -> None:
    """Enlarge a volume that libvirt's storage API cannot open: in Ceph, or encrypted. Blocks."""
    target = disk_target(0)
    disk = source.apply(disk_element(target, "", file.name, IoLimits()))
    with running_helper(connection, f"{HELPER_PREFIX}grow-{short_name(file)}", disk) as domain:
        checkpoints.delete_broken(domain)
        domain.blockResize(target, size_bytes, libvirt.VIR_DOMAIN_BLOCK_RESIZE_BYTES)

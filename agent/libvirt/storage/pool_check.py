"""Checks that disks can be created in a storage pool, with a small volume that it deletes again.

A pool may be readable and have free space, and still take no disk. Most often it is an NFS export
with ``root_squash``: libvirt creates volumes as root, and hands them to QEMU's user at each start.
"""

from __future__ import annotations

import os
import re

import libvirt
from lxml import etree

from agent.libvirt.connection_pool import is_alive
from agent.libvirt.storage import volumes
from shared.errors import HypervisorError, HypervisorUnavailable
from shared.text.units import MIB

# Nodes that share a pool check it at the same time. A volume left by a crash is replaced.
VOLUME = f"novacron-write-test.{os.uname().nodename}"

_NOBODY = "65534"
_REFUSED = re.compile("Permission denied|Operation not permitted")
_REMEDY = "give root on this node write access; if it is on NFS, export it with no_root_squash"


def write_fault(connection: libvirt.virConnect, name: str) -> str:
    """Return why a pool takes no new disks; empty if it does.

    Raises HypervisorUnavailable or libvirtError if the check could not be made.
    """
    try:
        owner = _owner_of_new_volume(volumes.find_pool(connection, name))
    except (libvirt.libvirtError, HypervisorError) as error:
        if isinstance(error, HypervisorUnavailable) or not is_alive(connection):
            raise
        # qemu-img's command line and output come before the system's message.
        cause = str(error).strip().rpartition(": ")[2]
        remedy = f": {_REMEDY}" if _REFUSED.search(cause) else ""
        return f"storage pool {name!r} accepts no new disks ({cause}){remedy}"
    if owner == _NOBODY and _qemu_user(connection) not in ("0", _NOBODY):
        cause = "they would be owned by the user nobody, and QEMU could not open them"
        return f"storage pool {name!r} accepts no new disks ({cause}): {_REMEDY}"
    return ""


def _owner_of_new_volume(pool: libvirt.virStoragePool) -> str | None:
    xml = volumes.sized_volume_xml(VOLUME, MIB)
    if not volumes.create(pool, xml):
        volumes.delete_volume(pool.connect(), pool.name(), VOLUME)
        pool.createXML(xml, 0)
    volume = pool.storageVolLookupByName(VOLUME)
    try:
        return etree.fromstring(volume.XMLDesc(0)).findtext("./target/permissions/owner")
    finally:
        volumes.delete(pool, volume)


def _qemu_user(connection: libvirt.virConnect) -> str:
    """Return the id of the user as which libvirt runs QEMU; its label reads ``+UID:+GID``."""
    capabilities = etree.fromstring(connection.getCapabilities())
    label = capabilities.findtext("./host/secmodel[model='dac']/baselabel", "")
    return str(label.partition(":")[0].lstrip("+"))

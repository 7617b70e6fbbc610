"""Closes and deletes the NBD nodes through which a source's QEMU copies disks in a migration.

libvirt calls them ``migration-vda-storage``; the guest's own disks have other names. Blocks.
"""

from __future__ import annotations

import libvirt

from agent.libvirt.disks.disk_copies import ask_qemu
from agent.libvirt.live import qemu


def close_targets(domain: libvirt.virDomain) -> list[str]:
    """Fail the disk copies of a migration, and return the names of their nodes.

    An aborted copy would wait for its writes as long as TCP does.
    """
    instances = ask_qemu(domain, "query-yank")
    if targets := [one for one in instances if one.get("node-name", "").startswith("migration-")]:
        ask_qemu(domain, "yank", instances=targets)
    return [target["node-name"] for target in targets]


def delete_targets(domain: libvirt.virDomain) -> None:
    """Delete the nodes that a dead libvirtd has left behind. No migration may be running.

    libvirt cannot create them again. And QEMU keeps connecting to their port, which then belongs to
    another migration: a QEMU that stops its NBD server during that TLS handshake hangs forever.
    """
    # Closed first, since the deletion flushes them in QEMU's main loop.
    for name in close_targets(domain):
        # QEMU refuses a node that does not exist, or that a job uses.
        for node in (f"{name.removesuffix('-storage')}-format", name):
            qemu.ask_qemu(domain, "blockdev-del", **{"node-name": node})

"""Tells files apart by their sizes, which libvirtd can read where the agent may not.

Blocks; runs in the driver's threads. Two names of one file have the same size, so different sizes
mean different files. Equal sizes prove nothing.
"""

from __future__ import annotations

import libvirt
from msgspec import Struct

from agent.libvirt.storage import volumes
from shared.errors import HypervisorError


class FileSize(Struct, frozen=True):
    """The length of a file, and the space that it uses: less if it has holes."""

    length_bytes: int
    allocated_bytes: int


class DiskSize(Struct, frozen=True):
    """The size of a disk's file as libvirt reports it. ``allocated_bytes`` is None while QEMU has
    it open.

    Then, depending on QEMU's release, ``physical_bytes`` is the file's length or the space that it
    uses.
    """

    physical_bytes: int
    allocated_bytes: int | None

    def may_be(self, before: FileSize, after: FileSize) -> bool:
        """Return whether this can be the size of a file with the given sizes right before and
        after.
        """
        lengths = _range(before.length_bytes, after.length_bytes)
        allocated = _range(before.allocated_bytes, after.allocated_bytes)
        if self.allocated_bytes is None:
            return self.physical_bytes in lengths or self.physical_bytes in allocated
        return self.physical_bytes in lengths and self.allocated_bytes in allocated


def size_of_volume(connection: libvirt.virConnect, pool: str, name: str) -> FileSize:
    """Return a file's current size. Raises HypervisorError."""
    volume = volumes.find_volume(volumes.find_pool(connection, pool), name)
    if volume is None:
        raise HypervisorError(f"pool {pool!r} has no volume {name!r}")
    physical = volume.infoFlags(libvirt.VIR_STORAGE_VOL_GET_PHYSICAL)
    return FileSize(length_bytes=int(physical[2]), allocated_bytes=int(volume.info()[2]))


def sizes_of_disks(domain: libvirt.virDomain) -> dict[str, DiskSize]:
    """Return the sizes of a domain's disks by path, as far as libvirt reports them."""
    kinds = libvirt.VIR_DOMAIN_STATS_BLOCK | libvirt.VIR_DOMAIN_STATS_STATE
    flags = (
        libvirt.VIR_CONNECT_GET_ALL_DOMAINS_STATS_NOWAIT
        | libvirt.VIR_CONNECT_GET_ALL_DOMAINS_STATS_BACKING
    )
    found: dict[str, DiskSize] = {}
    for _, stats in domain.connect().domainListGetStats([domain], kinds, flags):
        is_off = stats.get("state.state") == libvirt.VIR_DOMAIN_SHUTOFF
        for index in range(stats.get("block.count", 0)):
            path, physical, allocated = (
                stats.get(f"block.{index}.{each}") for each in ("path", "physical", "allocation")
            )
            if path and physical and allocated is not None:
                found[path] = DiskSize(int(physical), int(allocated) if is_off else None)
    return found


def _range(one: int, other: int) -> range:
    return range(min(one, other), max(one, other) + 1)

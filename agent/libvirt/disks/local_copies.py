"""Copies a large file within this node, byte for byte, by a helper domain.

libvirt's streams take five times as long. No byte leaves QEMU, which fails for each one that it
cannot read or write, so only samples of the copy are compared. Blocks; runs in the driver's
threads.
"""

from __future__ import annotations

from collections.abc import Callable

import libvirt
from lxml import etree

from agent.libvirt.disks.disk_copies import INTO_EXISTING
from agent.libvirt.disks.restores import HELPER_TARGET, helper_name, wait_for_copy
from agent.libvirt.storage.disk_domains import running_helper
from agent.libvirt.storage.streams import OpenVolume
from shared.errors import HypervisorError
from shared.parts.attachments import PoolFile
from shared.text.units import KIB

SAMPLES = 16
SAMPLE_BYTES = 256 * KIB


def copy_by_helper(
    original: OpenVolume,
    target: OpenVolume,
    copy: PoolFile,
    bytes_per_s: int,
    on_progress: Callable[[int], object],
) -> None:
    """Fill ``target``, a raw volume of the original's length. Raises HypervisorError.

    ``on_progress`` gets the number of bytes copied since the last call, and may raise. No guest can
    open the original for writing meanwhile.
    """
    disk = _raw_disk(original.volume.path())
    etree.SubElement(disk, "target", dev=HELPER_TARGET, bus="virtio")
    etree.SubElement(disk, "readonly")
    xml = etree.tostring(_raw_disk(target.volume.path()), encoding="unicode")
    limit = {libvirt.VIR_DOMAIN_BLOCK_COPY_BANDWIDTH: bytes_per_s}
    reported_bytes = 0

    def report(done_bytes: int, total_bytes: int) -> None:
        nonlocal reported_bytes
        on_progress(done_bytes - reported_bytes)
        reported_bytes = done_bytes

    with running_helper(target.connection, helper_name(copy), disk) as domain:
        domain.blockCopy(HELPER_TARGET, xml, limit, INTO_EXISTING)
        wait_for_copy(domain, report)
    _, _, size_bytes = original.volume.infoFlags(libvirt.VIR_STORAGE_VOL_GET_PHYSICAL)
    for number in range(SAMPLES):
        offset = (size_bytes - SAMPLE_BYTES) * number // (SAMPLES - 1)
        if original.read(offset, SAMPLE_BYTES) != target.read(offset, SAMPLE_BYTES):
            raise HypervisorError(f"volume {copy.name!r} differs from the original after the copy")


def _raw_disk(path: str) -> etree._Element:
    disk = etree.Element("disk", type="file", device="disk")
    etree.SubElement(disk, "driver", name="qemu", type="raw", discard="unmap")
    etree.SubElement(disk, "source", file=path)
    return disk

"""Implements the port ``DiskRestores`` over libvirt, with helper domains.

A helper ends with the connection that has started it, so each works in a thread and a connection of
its own, and nothing is left of an agent that dies.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import time
from collections.abc import Callable
from functools import partial
from typing import TypeVar

import libvirt
from lxml import etree

from agent.hypervisor.disk_plan import CopyMode
from agent.hypervisor.disks import OnProgress
from agent.hypervisor.restores import Export, short_name
from agent.libvirt.connection import LibvirtLink
from agent.libvirt.connection_pool import LibvirtCall
from agent.libvirt.disks import disk_copies
from agent.libvirt.storage import volumes
from agent.libvirt.storage.disk_domains import HELPER_PREFIX, end_leftover, running_helper
from agent.libvirt.storage.pools import LibvirtPools
from agent.libvirt.storage.qcow2_header import HEAD_BYTES, with_first_backing
from agent.libvirt.storage.streams import OpenVolume, read, upload
from agent.libvirt.xml.domain import disk_element
from shared.errors import HypervisorError
from shared.parts.attachments import PoolFile
from shared.parts.spec_parts import IoLimits
from shared.text.units import GIB

T = TypeVar("T")

HELPER_TARGET = "vda"
_POLL_PERIOD_S = 0.1


class _Copying:
    """Setting ``cancelled`` aborts the copy, which polls the flag."""

    def __init__(self) -> None:
        self.cancelled = False


class LibvirtRestores:
    def __init__(self, link: LibvirtLink, pools: LibvirtPools) -> None:
        self._link = link
        self._pools = pools

    async def copy(
        self,
        source: Export | PoolFile,
        file: PoolFile,
        size_gib: int,
        on_progress: OnProgress,
        mib_per_s: int = 0,
    ) -> None:
        loop = asyncio.get_running_loop()
        disk, path = await self._source(source), await self._path(file)
        copying = _Copying()

        def make(size_bytes: int) -> None:
            # The event loop knows who else uses the pool.
            asyncio.run_coroutine_threadsafe(self._make(file, size_bytes), loop).result()

        def report(done_bytes: int, total_bytes: int) -> None:
            if copying.cancelled:
                raise HypervisorError("the copy was cancelled")
            loop.call_soon_threadsafe(on_progress, done_bytes, total_bytes)

        def run(connection: libvirt.virConnect) -> None:
            with running_helper(connection, helper_name(file), disk) as domain:
                make(int(domain.blockInfo(HELPER_TARGET)[0]))
                disk_copies.begin(domain, HELPER_TARGET, path, CopyMode(mib_per_s=mib_per_s))
                wait_for_copy(domain, report, partial(disk_copies.copy_bitmaps, domain, path))

        await self._run(run, copying)
        await self._grow(file, size_gib)

    async def create_overlay(self, source: Export, file: PoolFile, size_gib: int) -> None:
        """Write the overlay's header here: libvirt creates no volume over a network disk, and with
        disk leases it refuses the snapshot of a read-only one, whose new file it locks twice.
        """
        export, name = await self._source(source), helper_name(file)
        overlay = disk_element(HELPER_TARGET, await self._path(file), "overlay", IoLimits())

        def measure(connection: libvirt.virConnect) -> int:
            with running_helper(connection, name, export) as domain:
                return int(domain.blockInfo(HELPER_TARGET)[0])

        def flush(connection: libvirt.virConnect) -> None:
            with running_helper(connection, name, overlay) as domain:
                # libvirt has no call that flushes a file; QEMU does it after writing the size.
                size_bytes = domain.blockInfo(HELPER_TARGET)[0]
                domain.blockResize(HELPER_TARGET, size_bytes, libvirt.VIR_DOMAIN_BLOCK_RESIZE_BYTES)

        await self._make(file, max(await self._run(measure, _Copying()), size_gib * GIB))
        await self._pools.call(file.pool, partial(_lay_over, file=file, source=source))
        await self._run(flush, _Copying())

    async def end_leftover(self, file: PoolFile) -> None:
        await self._link.act(partial(end_leftover, name=helper_name(file)))

    async def free_bytes(self, pool: str) -> int:
        return await self._pools.call(pool, partial(volumes.free_bytes, pool=pool))

    async def _run(self, function: LibvirtCall[T], copying: _Copying) -> T:
        """Run ``function``, which takes long; a cancelled caller still waits until it has ended."""
        task = asyncio.ensure_future(self._link.run_long(function))
        try:
            return await asyncio.shield(task)
        except asyncio.CancelledError:
            copying.cancelled = True
            with contextlib.suppress(HypervisorError):
                await task
            raise

    async def _source(self, source: Export | PoolFile) -> etree._Element:
        """Return a helper's disk, which is only read."""
        is_file = isinstance(source, PoolFile)
        disk = etree.Element("disk", type="file" if is_file else "network", device="disk")
        etree.SubElement(disk, "driver", name="qemu", type="qcow2" if is_file else "raw")
        if isinstance(source, PoolFile):
            etree.SubElement(disk, "source", file=await self._path(source))
        else:
            export = etree.SubElement(disk, "source", protocol="nbd", name=source.name)
            etree.SubElement(export, "host", transport="unix", socket=source.socket)
        etree.SubElement(disk, "target", dev=HELPER_TARGET, bus="virtio")
        etree.SubElement(disk, "readonly")
        return disk

    async def _make(self, file: PoolFile, size_bytes: int) -> None:
        create = partial(volumes.create_disk, pool=file.pool, name=file.name, size_bytes=size_bytes)
        await self._pools.call(file.pool, create)

    async def _grow(self, file: PoolFile, size_gib: int) -> None:
        """Make libvirt notice a volume, and give it the size that its disk is to have."""

        def grow(connection: libvirt.virConnect) -> None:
            pool = volumes.find_pool(connection, file.pool)
            volumes.refresh(pool)
            volume = pool.storageVolLookupByName(file.name)
            if volume.info()[1] < size_gib * GIB:
                volume.resize(size_gib * GIB, 0)

        await self._pools.call(file.pool, grow)

    async def _path(self, file: PoolFile) -> str:
        return str(await self._pools.target(file.pool) / file.name)


def helper_name(file: PoolFile) -> str:
    return f"{HELPER_PREFIX}fetch-{short_name(file)}"


def wait_for_copy(
    domain: libvirt.virDomain, report: OnProgress, before_end: Callable[[], None] = lambda: None
) -> None:
    """Return once a helper's copy is complete; ``report`` may raise. ``before_end`` is called
    while QEMU still has the complete copy open.

    Raises HypervisorError if it is not, and never will be.
    """
    while True:
        info = domain.blockJobInfo(HELPER_TARGET, 0)
        if not info:
            raise HypervisorError("QEMU could not read or write all of the disk")
        report(info["cur"], info["end"])
        if info["end"] and info["cur"] == info["end"]:
            before_end()
            # QEMU flushes the copy before it ends the job.
            domain.blockJobAbort(HELPER_TARGET, 0)
            return
        time.sleep(_POLL_PERIOD_S)


def _lay_over(connection: libvirt.virConnect, file: PoolFile, source: Export) -> None:
    """Make an export the backing file of an empty volume."""
    pool = volumes.find_pool(connection, file.pool)
    volume = OpenVolume(connection, pool.storageVolLookupByName(file.name))
    server = {"type": "unix", "path": source.socket}
    backing = json.dumps({"file": {"driver": "nbd", "server": server, "export": source.name}})
    head = with_first_backing(read(volume, 0, HEAD_BYTES), f"json:{backing}", "raw")
    upload(connection, volume.volume, 0, [head])

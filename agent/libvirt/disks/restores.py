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
from agent.hypervisor.disks import MAY_BE_FULL, OnProgress
from agent.hypervisor.pool_space import PoolSpace
from agent.hypervisor.restores import Export, short_name
from agent.libvirt.connection import LibvirtLink
from agent.libvirt.connection_pool import LibvirtCall
from agent.libvirt.disks import disk_copies
from agent.libvirt.domains.internal import HELPER_PREFIX
from agent.libvirt.storage.disk_domains import end_leftover, running_helper
from agent.libvirt.storage.pools import LibvirtPools
from agent.libvirt.storage.qcow2_header import HEAD_BYTES, with_first_backing
from agent.libvirt.storage.stores import store_of
from agent.libvirt.xml.disk_source import DiskSource, key_of_disk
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
        key: str = "",
    ) -> None:
        loop = asyncio.get_running_loop()
        disk, store = await self._source(source), store_of(self._pools, file.pool)
        copying = _Copying()

        async def create(size_bytes: int) -> DiskSource:
            await store.create(file.name, size_bytes, key=key or key_of_disk(disk))
            return await store.source(file.name)

        def report(done_bytes: int, total_bytes: int) -> None:
            if copying.cancelled:
                raise HypervisorError("the copy was cancelled")
            loop.call_soon_threadsafe(on_progress, done_bytes, total_bytes)

        def run(connection: libvirt.virConnect) -> None:
            with running_helper(connection, helper_name(file), disk) as domain:
                size_bytes = int(domain.blockInfo(HELPER_TARGET)[0])
                # The event loop knows who else uses the pool.
                copy = asyncio.run_coroutine_threadsafe(create(size_bytes), loop).result()
                disk_copies.begin(domain, HELPER_TARGET, copy, CopyMode(mib_per_s=mib_per_s))
                wait_for_copy(domain, report, partial(disk_copies.copy_bitmaps, domain, copy.path))

        await self._run(run, copying)
        await store.grow(file.name, size_gib * GIB)

    async def create_overlay(
        self, source: Export, file: PoolFile, size_gib: int, key: str = ""
    ) -> None:
        """Write the overlay's header here: libvirt creates no volume over a network disk, and with
        disk leases it refuses the snapshot of a read-only one, whose new file it locks twice.
        """
        export, name = await self._source(source), helper_name(file)
        store = store_of(self._pools, file.pool)
        overlay = disk_element(HELPER_TARGET, "", "overlay", IoLimits())

        def measure(connection: libvirt.virConnect) -> int:
            with running_helper(connection, name, export) as domain:
                return int(domain.blockInfo(HELPER_TARGET)[0])

        def flush(connection: libvirt.virConnect) -> None:
            with running_helper(connection, name, overlay) as domain:
                # libvirt has no call that flushes a file; QEMU does it after writing the size.
                size_bytes = domain.blockInfo(HELPER_TARGET)[0]
                domain.blockResize(HELPER_TARGET, size_bytes, libvirt.VIR_DOMAIN_BLOCK_RESIZE_BYTES)

        size_bytes = max(await self._run(measure, _Copying()), size_gib * GIB)
        await store.create(file.name, size_bytes, key=key)
        await store.write_header(
            file.name, _over(await store.read(file.name, 0, HEAD_BYTES), source)
        )
        (await store.source(file.name)).apply(overlay)
        await self._run(flush, _Copying())

    async def end_leftover(self, file: PoolFile) -> None:
        await self._link.act(partial(end_leftover, name=helper_name(file)))

    @property
    def space(self) -> PoolSpace:
        return self._pools.space

    async def free_bytes(self, pool: str) -> int:
        return await store_of(self._pools, pool).free_bytes()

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
        if isinstance(source, PoolFile):
            if (ceph := self._pools.ceph.get(source.pool)) is not None:
                await ceph.share(source.name)
            format, found = "qcow2", await store_of(self._pools, source.pool).source(source.name)
        else:
            format, found = "raw", DiskSource("", (source,))
        disk = found.apply(etree.Element("disk", device="disk"))
        # libvirt opens the copy with this disk's `discard`. Without it, QEMU copies the holes too,
        # and counts them against a bandwidth limit.
        etree.SubElement(disk, "driver", name="qemu", type=format, discard="unmap")
        etree.SubElement(disk, "target", dev=HELPER_TARGET, bus="virtio")
        etree.SubElement(disk, "readonly")
        return disk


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
            raise HypervisorError(f"QEMU could not read or write all of the disk{MAY_BE_FULL}")
        report(info["cur"], info["end"])
        if info["end"] and info["cur"] == info["end"]:
            before_end()
            # QEMU flushes the copy before it ends the job.
            domain.blockJobAbort(HELPER_TARGET, 0)
            return
        time.sleep(_POLL_PERIOD_S)


def _over(head: bytes, source: Export) -> bytes:
    """Return an empty volume's header with an export as its backing file."""
    server = {"type": "unix", "path": source.socket}
    backing = json.dumps({"file": {"driver": "nbd", "server": server, "export": source.name}})
    return with_first_backing(head, f"json:{backing}", "raw")

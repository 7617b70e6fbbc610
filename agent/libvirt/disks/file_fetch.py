"""Copies files of VMs' disks from another node or within this one, through libvirt.

All bytes stay the same except the path of the backing file, which differs between nodes. The copy
is read back and compared; see ``local_copies.py`` for large files within one node.

This node reads an original in a Ceph pool itself, whichever node has its VM.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
import time
from collections import Counter
from collections.abc import Callable, Collection
from typing import TypeVar

import libvirt
from msgspec import Struct

from agent.hypervisor.disks import OnProgress
from agent.hypervisor.image_pool import COPY_SUFFIX, SPACE_CHECK_PERIOD_S
from agent.libvirt.connection import LibvirtLink
from agent.libvirt.connection_pool import close_quietly, is_alive, open_connection
from agent.libvirt.disks.copy_targets import CopyTargets
from agent.libvirt.disks.local_copies import copy_by_helper
from agent.libvirt.disks.restores import LibvirtRestores
from agent.libvirt.storage import volumes
from agent.libvirt.storage.pools import LibvirtPools
from agent.libvirt.storage.qcow2_header import (
    HEAD_BYTES,
    backing_name,
)
from agent.libvirt.storage.streams import OpenVolume, VolumeData, copy, digest, upload
from agent.storage.disk_copy import copy_disk
from shared.derived.snapshot_memory import is_memory_file
from shared.errors import HypervisorError, HypervisorUnavailable, PoolAtWork
from shared.messages.file_orders import FileCopy
from shared.parts.attachments import PoolFile
from shared.text.units import MIB

T = TypeVar("T")

# Progress is reported every 16 MiB.
_PROGRESS_STEP_BYTES = 16 * 1024 * 1024
# After a pause, a limited copy catches up with at most this time.
_BURST_S = 0.5
# Within a node, streams copy less than this before a helper domain has started.
_HELPER_BYTES_MIN = 32 * MIB
# A helper ends within a second.
_CANCEL_LIMIT_S = 10.0


class _Original(Struct, frozen=True):
    """A file to copy; ``allocated_bytes`` is the space that it uses where it is."""

    file: FileCopy
    head: bytes
    size_bytes: int
    allocated_bytes: int


class LibvirtFetch:
    """One transfer from one node; ``image_pool`` is the pool of this node's copies of images."""

    def __init__(
        self,
        link: LibvirtLink,
        pools: LibvirtPools,
        image_pool: str,
        on_progress: OnProgress,
        mib_per_s: int,
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._link = link
        self._pools = pools
        self._targets = CopyTargets(pools, image_pool)
        self._on_progress = on_progress
        self._mib_per_s = mib_per_s
        self._cancelled = threading.Event()
        self._is_local = False
        self._ended = asyncio.Event()
        self._paths: set[str] = set()
        self._sources: dict[PoolFile, VolumeData] = {}
        self._done_bytes = 0
        self._total_bytes = 0

    async def run(self, uri: str | None, files: tuple[FileCopy, ...]) -> None:
        """Copy files one after the other; nothing is written any more once this has returned."""
        self._is_local = uri is None
        try:
            for file in files if self._is_local else ():
                directory = await self._pools.target(file.original.pool)
                self._paths.add(str(directory / file.original.name))
            await self._run(uri or self._link.uri, files)
        finally:
            self._ended.set()

    async def cancel_if_reading(self, written: Collection[str]) -> None:
        """Fail, if this reads one of the files of this node that a guest is about to write to."""
        if self._paths.intersection(written):
            self._cancelled.set()
            with contextlib.suppress(TimeoutError):  # the new pool may hang
                async with asyncio.timeout(_CANCEL_LIMIT_S):
                    await self._ended.wait()

    async def _run(self, uri: str, files: tuple[FileCopy, ...]) -> None:
        peer = await asyncio.to_thread(open_connection, uri)
        try:
            originals = await self._through(
                peer, lambda _: [self._find(peer, file) for file in files]
            )
            needed: Counter[str] = Counter()
            for each in originals:
                needed[each.file.copy.pool] += each.allocated_bytes
            await self._targets.make_space(needed)
            self._total_bytes = sum(each.size_bytes for each in originals)
            self._on_progress(0, self._total_bytes)
            for original in originals:
                await self._fetch(peer, original)
            self._on_progress(self._total_bytes, self._total_bytes)
        finally:
            self._sources.clear()  # They must not outlive their connection.
            await asyncio.shield(asyncio.to_thread(close_quietly, peer))

    def _find(self, peer: libvirt.virConnect, file: FileCopy) -> _Original:
        data = self._sources[file.original] = self._open(peer, file.original)
        return _Original(file, data.read(0, HEAD_BYTES), *data.sizes())

    def _open(self, connection: libvirt.virConnect, file: PoolFile, length: int = 0) -> VolumeData:
        if (ceph := self._pools.ceph.get(file.pool)) is not None:
            return ceph.data(self._loop, file.name, length)
        volume = volumes.find_volume(volumes.find_pool(connection, file.pool), file.name)
        if volume is None:
            raise HypervisorError(
                f"the VM's node has no volume {file.name!r} in pool {file.pool!r}"
            )
        return OpenVolume(connection, volume)

    async def _fetch(self, peer: libvirt.virConnect, original: _Original) -> None:
        file, head = original.file, original.head
        is_in_ceph = file.original.pool in self._pools.ceph
        if is_memory_file(file.original.name):
            pass  # It is no qcow2 file.
        elif not is_in_ceph or not (backing_name(head) or "").endswith(COPY_SUFFIX):
            head = await self._targets.local_head(file, head)
        elif file.copy.pool != file.original.pool:
            await self._flatten(original)
            return
        if (ceph := self._pools.ceph.get(file.copy.pool)) is not None:
            await ceph.create_image(file.copy.name, head, original.size_bytes)
        else:
            await self._targets.create(file.copy, original.size_bytes)
        await self._fill(peer, original, head)

    async def _flatten(self, original: _Original) -> None:
        """Copy a volume together with its base image, which only its own pool has."""
        file, before_bytes = original.file, self._done_bytes // 2

        def report(done: int, total: int) -> None:
            done_bytes = original.size_bytes * done // max(total, 1)
            self._on_progress(before_bytes + done_bytes, self._total_bytes)

        restores = LibvirtRestores(self._link, self._pools)
        await copy_disk(restores, file.original, file.copy, 0, report, self._mib_per_s)
        self._done_bytes += 2 * original.size_bytes

    async def _fill(self, peer: libvirt.virConnect, original: _Original, head: bytes) -> None:
        """Write and verify the copy's volume, which begins with ``head``."""
        file, pool = original.file.copy, original.file.copy.pool
        throttle = _Throttle(self._mib_per_s, self._cancelled)

        def count(more_bytes: int) -> None:
            if self._cancelled.is_set():
                raise HypervisorError("the transfer was cancelled")
            before, self._done_bytes = self._done_bytes, self._done_bytes + more_bytes
            if before // _PROGRESS_STEP_BYTES != self._done_bytes // _PROGRESS_STEP_BYTES:
                # Each file is read twice: the original, and the copy to verify it.
                done_bytes = self._done_bytes // 2
                self._loop.call_soon_threadsafe(self._on_progress, done_bytes, self._total_bytes)

        def fill(here: libvirt.virConnect) -> None:
            source = self._sources[original.file.original]
            target = self._open(here, file, original.size_bytes)
            is_large = self._is_local and original.allocated_bytes >= _HELPER_BYTES_MIN
            # A helper would round the length of a memory file up to whole sectors.
            is_large &= not is_memory_file(file.name)
            if is_large and isinstance(source, OpenVolume) and isinstance(target, OpenVolume):
                copy_by_helper(
                    source, target, file, throttle.bytes_per_s, lambda more: count(2 * more)
                )
                upload(here, target.volume, 0, [head])
            elif copy(source, target, head, count, throttle.wait_after) != digest(target, count):
                raise HypervisorError(
                    f"volume {file.name!r} differs from the original after the transfer"
                )

        await self._through(peer, fill, pool)
        # libvirt takes the file for a raw one until it has read it again.
        with contextlib.suppress(PoolAtWork):
            await self._targets.check_space(pool)

    async def _through(
        self, peer: libvirt.virConnect, function: Callable[[libvirt.virConnect], T], pool: str = ""
    ) -> T:
        """Run the slow ``function``, and monitor the free space of the pool that it writes to.

        A cancelled caller still waits until it has ended.
        """
        task = asyncio.ensure_future(self._link.run_long(function))
        try:
            while not (await asyncio.wait({task}, timeout=SPACE_CHECK_PERIOD_S))[0]:
                if pool:
                    with contextlib.suppress(PoolAtWork):
                        await self._targets.check_space(pool)
            return task.result()
        except HypervisorError as error:
            if is_alive(peer):
                raise
            raise HypervisorUnavailable(
                f"the connection to the libvirtd that has the files is lost: {error}"
            ) from error
        finally:
            if not task.done():
                self._cancelled.set()
                with contextlib.suppress(HypervisorError):
                    await task


class _Throttle:
    """Keeps a copy below ``mib_per_s``, unless that is 0; it waits no more once ``cancelled``."""

    def __init__(self, mib_per_s: int, cancelled: threading.Event) -> None:
        self.bytes_per_s = mib_per_s * MIB
        self._cancelled = cancelled
        self._next_s = time.monotonic()

    def wait_after(self, sent_bytes: int) -> None:
        if self.bytes_per_s:
            now_s = time.monotonic()
            self._next_s = max(self._next_s, now_s - _BURST_S) + sent_bytes / self.bytes_per_s
            self._cancelled.wait(self._next_s - now_s)

"""Implements the port ``NodePools`` with libvirt.

The recorded pools are stored on the node, without keys. So the agent's first inventory has them
too: the control plane copies and deletes disks by which pools a node reports as shared.
"""

from __future__ import annotations

import asyncio
import functools
import logging
from collections.abc import Callable, Collection, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import libvirt
import msgspec
from msgspec.structs import replace

from agent.hypervisor.pools import MARKER, MARKER_BYTES_MAX
from agent.libvirt.connection import LibvirtLink
from agent.libvirt.settings import LibvirtSettings
from agent.libvirt.storage import directory_pools, streams, volumes
from agent.libvirt.storage.pool_probes import PoolProbes
from agent.libvirt.storage.pools import LibvirtPools
from shared.errors import PoolAtWork
from shared.messages.pools import DesiredPool, PoolTrial
from shared.runtime import durable_files

if TYPE_CHECKING:
    from agent.libvirt.storage.ceph_pool import CephPool

_MODE = 0o600
# A marker is created, then written. One that stays blank this long has lost its writer.
BLANK_LIMIT_S = 60.0
_log = logging.getLogger("agent.libvirt.pools")


class LibvirtNodePools:
    def __init__(self, link: LibvirtLink, pools: LibvirtPools, settings: LibvirtSettings) -> None:
        self._link = link
        self._pools = pools
        self.space = pools.space
        self.probes = PoolProbes(pools)
        self._settings = settings
        self._blank_since_s: dict[str, float] = {}
        self._stored = _read(settings.pools_file)
        self._apply(self._stored)

    @property
    def shared(self) -> frozenset[str]:
        return self._pools.shared

    def is_ceph(self, pool: str) -> bool:
        return pool in self._pools.ceph

    async def configure(self, pools: Sequence[DesiredPool]) -> None:
        before = self._pools.ceph
        self._apply(pools)
        for name, ceph in before.items():
            if self._pools.ceph.get(name) is not ceph:
                await ceph.client.close()
            if name not in self._pools.ceph:
                await ceph.forget_key()
        file, keyless = self._settings.pools_file, tuple(replace(pool, key="") for pool in pools)
        if file is None or keyless == self._stored:
            return
        try:
            content = msgspec.json.encode(keyless)
            await asyncio.to_thread(durable_files.replace, file, content, _MODE)
            self._stored = keyless
        except OSError as error:
            _log.warning("cannot store the node's pools: %s", error)

    def _apply(self, pools: Sequence[DesiredPool]) -> None:
        self._pools.configure([pool for pool in pools if pool.directory])
        own = self._settings.pool_targets()
        self._pools.ceph = {
            pool.name: self._current(pool) for pool in pools if pool.ceph and pool.name not in own
        }

    def _current(self, pool: DesiredPool) -> CephPool:
        """Return the connected pool, unless its monitors or its key have changed."""
        if (known := self._pools.ceph.get(pool.name)) is None:
            return self._open(pool)
        key = pool.key or known.client.key  # a leader may be unable to decrypt it
        is_same = (pool.ceph, key) == (known.client.source, known.client.key)
        return known if is_same else self._open(replace(pool, key=key))

    def _open(self, pool: DesiredPool) -> CephPool:
        from agent.libvirt.storage.ceph_pool import CephPool

        return CephPool(self._link, pool, self._settings.ceph_python, self._pools.keys)

    async def close(self) -> None:
        for ceph in self._pools.ceph.values():
            await ceph.client.close()

    async def watch(self, used: Callable[[], Collection[str]], changed: Callable[[], None]) -> None:
        await self.probes.run(used, changed)

    async def stall(self, pool: str) -> str:
        return await self.probes.probe(pool, shared_wait_s=2.0)

    async def try_pool(self, pool: DesiredPool) -> PoolTrial:
        if pool.ceph is not None:
            return await self._open(pool).try_pool()
        return await self._pools.call_apart(
            pool.name,
            functools.partial(directory_pools.try_pool, settings=self._settings, pool=pool),
        )

    async def read_marker(self, pool: str) -> bytes | None:
        if pool in self._pools.ceph:
            return await self._pools.ceph[pool].read_marker()

        def read(connection: libvirt.virConnect) -> bytes | None:
            volume = volumes.find_volume(volumes.find_pool(connection, pool), MARKER)
            if volume is None:
                return None
            return streams.OpenVolume(connection, volume).read(0, MARKER_BYTES_MAX)

        content = await self._pools.call(pool, read)
        now_s = asyncio.get_running_loop().time()
        since_s = self._blank_since_s.pop(pool, now_s)
        if content is None or any(content):
            return content
        if now_s - since_s < BLANK_LIMIT_S:
            self._blank_since_s[pool] = since_s
            raise PoolAtWork(f"the marker of storage pool {pool!r} is being written")
        delete = functools.partial(volumes.delete_volume, pool=pool, volume=MARKER)
        await self._pools.call(pool, delete)
        return None

    async def create_marker(self, pool: str, content: bytes) -> None:
        if pool in self._pools.ceph:
            await self._pools.ceph[pool].create_marker(content)
            return

        def create(connection: libvirt.virConnect) -> None:
            found = volumes.find_pool(connection, pool)
            if volumes.create(found, volumes.file_xml(MARKER, len(content), mode="0444")):
                streams.upload(connection, found.storageVolLookupByName(MARKER), 0, [content])

        await self._pools.call(pool, create)
        await self._pools.flush(pool, MARKER)  # No node writes another once its ID is recorded.


def _read(file: Path | None) -> tuple[DesiredPool, ...]:
    if file is None:
        return ()
    try:
        return msgspec.json.decode(file.read_bytes(), type=tuple[DesiredPool, ...])
    except FileNotFoundError:
        return ()
    except (OSError, ValueError, msgspec.DecodeError) as error:
        _log.warning("ignoring %s until the leader has sent the pools: %s", file, error)
        return ()

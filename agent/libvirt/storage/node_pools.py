"""Implements the port ``NodePools`` with libvirt.

The recorded pools are stored on the node, without keys. So the agent's first inventory has them
too: the control plane copies and deletes disks by which pools a node reports as shared.
"""

from __future__ import annotations

import asyncio
import functools
import logging
from collections.abc import Sequence
from pathlib import Path

import libvirt
import msgspec
from msgspec.structs import replace

from agent.hypervisor.pools import MARKER, MARKER_BYTES_MAX
from agent.libvirt.settings import LibvirtSettings
from agent.libvirt.storage import directory_pools, streams, volumes
from agent.libvirt.storage.pools import LibvirtPools
from shared.messages.pools import DesiredPool, PoolTrial
from shared.runtime import durable_files

_MODE = 0o600
_log = logging.getLogger("agent.libvirt.pools")


class LibvirtNodePools:
    def __init__(self, pools: LibvirtPools, settings: LibvirtSettings) -> None:
        self._pools = pools
        self._settings = settings
        self._stored = _read(settings.pools_file)
        self._apply(self._stored)

    @property
    def shared(self) -> frozenset[str]:
        return self._pools.shared

    async def configure(self, pools: Sequence[DesiredPool]) -> None:
        self._apply(pools)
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

    async def try_pool(self, pool: DesiredPool) -> PoolTrial:
        return await self._pools.call_apart(
            pool.name,
            functools.partial(directory_pools.try_pool, settings=self._settings, pool=pool),
        )

    async def read_marker(self, pool: str) -> bytes | None:
        def read(connection: libvirt.virConnect) -> bytes | None:
            volume = volumes.find_volume(volumes.find_pool(connection, pool), MARKER)
            if volume is None:
                return None
            return streams.read(streams.OpenVolume(connection, volume), 0, MARKER_BYTES_MAX)

        return await self._pools.call(pool, read)

    async def create_marker(self, pool: str, content: bytes) -> None:
        def create(connection: libvirt.virConnect) -> None:
            found = volumes.find_pool(connection, pool)
            if volumes.create(found, volumes.file_xml(MARKER, len(content))):
                streams.upload(connection, found.storageVolLookupByName(MARKER), 0, [content])

        await self._pools.call(pool, create)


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

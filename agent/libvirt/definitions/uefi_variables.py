"""Reads and writes the files in which libvirt keeps guests' UEFI variables.

Only QEMU may open such a file, so libvirt transfers it, as a volume of a pool.
"""

from __future__ import annotations

import asyncio
import functools
from collections.abc import Mapping
from pathlib import Path

import libvirt
from lxml import etree

from agent.hypervisor.port import UEFI_QUIET_S, UefiVariables
from agent.libvirt.connection import LibvirtLink
from agent.libvirt.storage import volumes
from agent.libvirt.storage.streams import download
from agent.libvirt.storage.temporary_pools import UEFI_POOL, directory_as_pool
from shared.firmware.variable_store import is_complete
from shared.runtime.clock import Clock

# Half a MiB each: a fraction of a second.
READ_MAX = 20


class LibvirtUefiVariables:
    def __init__(self, link: LibvirtLink, directory: Path, clock: Clock) -> None:
        self._link = link
        self._directory = directory
        self._clock = clock
        # There can be one pool of a directory.
        self._lock = asyncio.Lock()

    async def changed(self, seen: Mapping[str, float]) -> dict[str, UefiVariables]:
        now = self._clock.now().timestamp()
        read = functools.partial(_read_changed, directory=self._directory, seen=seen, now=now)
        async with self._lock:
            return await self._link.read(read)

    async def has(self, domain_name: str) -> bool:
        def has(connection: libvirt.virConnect) -> bool:
            with directory_as_pool(connection, UEFI_POOL, self._directory) as pool:
                volume = volumes.known_volume(pool, _file_name(domain_name))
                return volume is not None and is_complete(_content(connection, volume))

        async with self._lock:
            return await self._link.read(has)

    async def put(self, domain_name: str, content: bytes) -> None:
        def put(connection: libvirt.virConnect) -> None:
            with directory_as_pool(connection, UEFI_POOL, self._directory) as pool:
                name = _file_name(domain_name)
                volumes.put_volume(connection, pool, name, content, read_only=False)

        async with self._lock:
            await self._link.act(put)


def _read_changed(
    connection: libvirt.virConnect, directory: Path, seen: Mapping[str, float], now: float
) -> dict[str, UefiVariables]:
    found: dict[str, UefiVariables] = {}
    with directory_as_pool(connection, UEFI_POOL, directory) as pool:
        for name, seen_at in seen.items():
            volume = volumes.known_volume(pool, _file_name(name))
            if volume is None:
                continue
            written_at = _written_at(volume)
            if written_at == seen_at or now - written_at < UEFI_QUIET_S:
                continue
            content = _content(connection, volume)
            if is_complete(content):
                found[name] = UefiVariables(written_at, content)
            if len(found) == READ_MAX:
                break
    return found


def _content(connection: libvirt.virConnect, volume: libvirt.virStorageVol) -> bytes:
    pieces: list[bytes] = []
    download(connection, volume, 0, 0, pieces.append)
    return b"".join(pieces)


def _file_name(domain_name: str) -> str:
    return f"{domain_name}_VARS.fd"


def _written_at(volume: libvirt.virStorageVol) -> float:
    found = etree.fromstring(volume.XMLDesc(0)).findtext("./target/timestamps/mtime")
    return float(found or 0)

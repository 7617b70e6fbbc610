"""Implements ``agent.hypervisor.tpms.GuestTpms`` over libvirt.

Only swtpm may open a state file, so libvirt transfers it, as a volume of a temporary pool.
"""

from __future__ import annotations

import asyncio
import errno
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

import libvirt

from agent.libvirt.connection import LibvirtLink
from agent.libvirt.settings import LibvirtSettings
from agent.libvirt.storage import volumes
from agent.libvirt.storage.streams import download
from agent.libvirt.storage.temporary_pools import TPM_POOL
from shared.errors import HypervisorError
from shared.runtime.clock import Clock

_FILE = "tpm2-00.permall"
# Two changes within one tick of the file system's clock have the same time.
_TICK_S = 1.0
# Damage inside the file does not change its directory's time.
_CACHED_FOR_S = 60.0


class LibvirtTpms:
    def __init__(self, link: LibvirtLink, settings: LibvirtSettings, clock: Clock) -> None:
        self._link = link
        self._settings = settings
        self._clock = clock
        # There can be only one pool of a directory.
        self._lock = asyncio.Lock()
        # The directory's time, the time of the read, and the content.
        self._cache: dict[str, tuple[float, float, bytes | None]] = {}

    async def read(self, uuid: str, *, cached: bool = False) -> bytes | None:
        async with self._lock:
            return await self._link.read(partial(self._read, uuid=uuid, cached=cached))

    async def put(self, uuid: str, content: bytes) -> None:
        async with self._lock:
            await self._link.act(partial(self._put, uuid=uuid, content=content))

    async def delete(self, uuid: str) -> None:
        async with self._lock:
            await self._link.act(partial(self._delete, uuid=uuid))

    async def is_dead(self, uuid: str) -> bool:
        return await self._link.read(partial(self._is_dead, uuid=uuid))

    def _directory(self, uuid: str) -> Path:
        return self._settings.swtpm_dir / uuid / "tpm2"

    def _read(self, connection: libvirt.virConnect, uuid: str, cached: bool) -> bytes | None:
        # swtpm replaces the file by renaming, and every user may see the directory's time.
        now = changed_at = self._clock.now().timestamp()
        with suppress(OSError):
            changed_at = self._directory(uuid).stat().st_mtime
        known = self._cache.get(uuid)
        if cached and known and known[0] == changed_at and now - known[1] < _CACHED_FOR_S:
            return known[2]
        content = None
        with _unless_missing(), self._pool(connection, uuid) as pool:
            if (volume := volumes.find_volume(pool, _FILE)) is not None:
                pieces: list[bytes] = []
                download(connection, volume, 0, 0, pieces.append)
                content = b"".join(pieces)
        if now - changed_at > _TICK_S:
            self._cache[uuid] = (changed_at, now, content)
        return content

    def _put(self, connection: libvirt.virConnect, uuid: str, content: bytes) -> None:
        _check_stopped(connection, uuid)
        with self._pool(connection, uuid, libvirt.VIR_STORAGE_POOL_CREATE_WITH_BUILD) as pool:
            volumes.put_volume(connection, pool, _FILE, content, read_only=False)

    def _delete(self, connection: libvirt.virConnect, uuid: str) -> None:
        _check_stopped(connection, uuid)
        self._cache.pop(uuid, None)
        with _unless_missing(), self._pool(connection, uuid) as pool:
            for volume in pool.listAllVolumes():
                volume.delete()
        # libvirt before 9.6 would take an empty directory for a TPM that is set up.
        for directory in (self._directory(uuid), self._directory(uuid).parent):
            pool = connection.storagePoolDefineXML(volumes.pool_xml(_pool_name(uuid), directory))
            try:
                with _unless_missing(errno.ENOTEMPTY):
                    pool.delete()
            finally:
                pool.undefine()

    @contextmanager
    def _pool(
        self, connection: libvirt.virConnect, uuid: str, flags: int = 0
    ) -> Iterator[libvirt.virStoragePool]:
        name = _pool_name(uuid)
        for leftover in connection.listAllStoragePools():
            if leftover.name() == name:  # of an agent that was killed
                is_defined = leftover.isPersistent()
                if leftover.isActive():
                    leftover.destroy()
                if is_defined:
                    leftover.undefine()
        pool = connection.storagePoolCreateXML(volumes.pool_xml(name, self._directory(uuid)), flags)
        try:
            yield pool
        finally:
            pool.destroy()

    def _is_dead(self, connection: libvirt.virConnect, uuid: str) -> bool:
        """libvirt does not watch swtpm, but the kernel lists the sockets of living processes."""
        number = _running_id(connection, uuid)
        try:
            sockets = self._settings.sockets_file.read_text(encoding="utf-8", errors="replace")
        except OSError:
            return False
        has_qemu = re.search(rf"/domain-{number}-[^/\n]*/monitor\.sock", sockets) is not None
        return has_qemu and f"/swtpm/{number}-" not in sockets


def _pool_name(uuid: str) -> str:
    """libvirt finds volumes by their pool's name: a late call must not reach another VM's file."""
    return f"{TPM_POOL}{uuid}"


@contextmanager
def _unless_missing(*also: int) -> Iterator[None]:
    """Ignore libvirt's error for a missing file, and those with the error numbers ``also``."""
    try:
        yield
    except libvirt.libvirtError as error:
        is_system = error.get_error_code() == libvirt.VIR_ERR_SYSTEM_ERROR
        if not is_system or error.get_int1() not in (errno.ENOENT, *also):
            raise


def _running_id(connection: libvirt.virConnect, uuid: str) -> int | None:
    running = connection.listAllDomains(libvirt.VIR_CONNECT_LIST_DOMAINS_ACTIVE)
    return next((domain.ID() for domain in running if domain.UUIDString() == uuid), None)


def _check_stopped(connection: libvirt.virConnect, uuid: str) -> None:
    if _running_id(connection, uuid) is not None:
        raise HypervisorError("the TPM state of a running guest cannot be changed")

"""Manages a node's copies of images, and creates disks from them, through libvirt's storage API.

The content of copies is transferred through streams, byte for byte. libvirt also guesses formats
from file content, which is never relied on, since the creator of an image controls that content. So
an overlay of a copy always names the recorded format, and for a full copy, libvirt converts such an
overlay into a new volume. It cannot encrypt one quickly, so a helper domain makes that copy.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import hashlib
import os
from collections.abc import Sequence
from pathlib import Path

import libvirt
from lxml import etree

from agent.hypervisor.image_pool import (
    COPY_SUFFIX,
    DiskFacts,
    ImageDisk,
    PoolContent,
    image_of_file,
)
from agent.hypervisor.restores import DiskRestores
from agent.libvirt.connection import LibvirtLink
from agent.libvirt.settings import LibvirtSettings
from agent.libvirt.storage.encrypted_files import is_unfinished
from agent.libvirt.storage.file_claims import Use
from agent.libvirt.storage.file_users import FileUsers
from agent.libvirt.storage.pools import LibvirtPools
from agent.libvirt.storage.stores import store_of
from agent.libvirt.storage.streams import OpenVolume, download, upload
from agent.libvirt.storage.volumes import (
    Backing,
    create,
    delete,
    delete_volume,
    file_xml,
    filesystem_of,
    find_pool,
    find_volume,
    free_bytes,
    known_volume,
    pool_target,
    refresh,
    volume_xml,
    volumes_of,
)
from shared.errors import HypervisorError, PoolAtWork
from shared.parts.attachments import PoolFile
from shared.text.units import GIB


class LibvirtImages:
    """Implements ``agent.hypervisor.image_pool.ImagePool`` over the driver's connection."""

    def __init__(
        self,
        link: LibvirtLink,
        pools: LibvirtPools,
        settings: LibvirtSettings,
        file_users: FileUsers,
        restores: DiskRestores,
    ) -> None:
        self._restores = restores
        self._file_users = file_users
        self._link = link
        self._pools = pools
        self._pool = settings.image_pool

    @property
    def shared_pools(self) -> frozenset[str]:
        return self._pools.shared

    async def content(self) -> PoolContent:
        return await self._pools.call(self._pool, functools.partial(_content, pool=self._pool))

    async def make_copy(self, image: str, size_bytes: int) -> None:
        def make(connection: libvirt.virConnect) -> None:
            find_pool(connection, self._pool).createXML(
                file_xml(file_of_copy(image), size_bytes), 0
            )

        await self._pools.call(self._pool, make)

    async def write(self, image: str, offset: int, pieces: Sequence[bytes | memoryview]) -> None:
        def write(connection: libvirt.virConnect) -> None:
            upload(connection, self._copy(connection, image), offset, pieces)

        await self._link.move_content(write)

    async def digest(self, image: str, offset: int, size_bytes: int) -> bytes:
        def read(connection: libvirt.virConnect) -> bytes:
            hashed = hashlib.sha256()
            copy = self._copy(connection, image)
            download(connection, copy, offset, size_bytes, hashed.update)
            return hashed.digest()

        return await self._link.move_content(read)

    async def flush(self) -> None:
        # libvirt has no call for this, and the agent may not open the files.
        await asyncio.to_thread(os.sync)

    async def delete_copy(self, image: str) -> None:
        await self._pools.call(self._pool, lambda connection: self._delete(connection, image))

    async def needed(self) -> frozenset[str]:
        files = [
            PoolFile(pool=self._pool, name=file_of_copy(image))
            for image in (await self.content()).copies
        ]
        found = await self._file_users.find(files, "", all_pools=True)
        return frozenset(
            image_of_file(file.name)
            for file, keep_reason in found.items()
            if keep_reason.use >= Use.LIKELY
        )

    async def disk(self, pool: str, volume: str) -> DiskFacts | None:
        if (ceph := self._pools.ceph.get(pool)) is not None:
            return DiskFacts() if await ceph.has(volume) else None

        def read(connection: libvirt.virConnect) -> DiskFacts | None:
            found = self._up_to_date(connection, pool)
            known = known_volume(found, volume)
            if known is None:
                return None
            below = _backing_path(known)
            over = below is not None and Path(below).parent == pool_target(connection, self._pool)
            return DiskFacts(
                over=image_of_file(below) if over and below is not None else None,
                unfinished=bool(_temporary_overlays(found, volume)) or is_unfinished(known),
            )

        return await self._pools.call(pool, read)

    async def create_overlay(self, disk: ImageDisk) -> None:
        if not disk.key:
            await self._pools.call(disk.pool, lambda found: self._create_overlay(found, disk))
            return
        path = await self._pools.target(self._pool) / file_of_copy(disk.image)
        await self._pools.call(self._pool, lambda connection: self._copy(connection, disk.image))
        store, below = store_of(self._pools, disk.pool), Backing(str(path), disk.format.value)
        await store.create(disk.volume, disk.size_gib * GIB, below, key=disk.key)

    async def overlay_base_image(self, disk: ImageDisk) -> bool:
        ceph = self._pools.ceph.get(disk.pool)
        if ceph is None or disk.copied or not await ceph.has(file_of_copy(disk.image)):
            return False
        await ceph.create_disk(self._restores, disk)
        return True

    async def copy_into(self, disk: ImageDisk) -> None:
        if (ceph := self._pools.ceph.get(disk.pool)) is not None:
            await ceph.upload_base(
                disk.image,
                lambda connection: OpenVolume(connection, self._copy(connection, disk.image)),
                self._pools.space,
            )
            await ceph.create_disk(self._restores, disk)
            return
        unfinished_name, space = _unfinished_name(disk), self._pools.space
        if disk.pool in space.reclaimable:
            size_bytes = await self._pools.call(
                self._pool, lambda connection: self._copy(connection, disk.image).info()[2]
            )
            # Nothing watches the space during this copy, and the image may be compressed.
            measure = functools.partial(self._restores.free_bytes, disk.pool)
            needed_bytes = space.keep_free_bytes(disk.pool) + size_bytes
            await space.make_space(disk.pool, needed_bytes, measure, disk.size_gib * GIB)
        copy = PoolFile(pool=disk.pool, name=disk.volume)
        if disk.key:
            await self._restores.end_leftover(copy)
        await self._pools.call(
            disk.pool, lambda connection: self._begin(connection, disk, unfinished_name)
        )
        if disk.key:
            # The overlay stays empty, so it can be in clear.
            overlay = PoolFile(pool=disk.pool, name=unfinished_name)
            await self._restores.copy(overlay, copy, disk.size_gib, lambda *_: None, key=disk.key)
        else:
            await self._link.run_long(
                functools.partial(_flatten, disk=disk, unfinished_name=unfinished_name)
            )
            await self.flush()
        await self._pools.call(
            disk.pool, functools.partial(_delete_one, disk=disk, name=unfinished_name)
        )

    async def clear(self, pool: str, volume: str) -> None:
        if (ceph := self._pools.ceph.get(pool)) is not None:
            await ceph.clear(volume)
            return

        def clear(connection: libvirt.virConnect) -> None:
            found = self._up_to_date(connection, pool)
            for name in _temporary_overlays(found, volume):
                delete(found, found.storageVolLookupByName(name))

        await self._pools.call(pool, clear)

    def _up_to_date(self, connection: libvirt.virConnect, pool: str) -> libvirt.virStoragePool:
        """Return a pool after libvirt has read the changes that other nodes made to it."""
        found = find_pool(connection, pool)
        if pool in self._pools.shared:
            refresh(found)
        return found

    def _copy(self, connection: libvirt.virConnect, image: str) -> libvirt.virStorageVol:
        found = find_volume(find_pool(connection, self._pool), file_of_copy(image))
        if found is None:
            raise HypervisorError(f"this node's copy of {image} is missing in pool {self._pool!r}")
        return found

    def _delete(self, connection: libvirt.virConnect, image: str) -> None:
        delete_volume(connection, self._pool, file_of_copy(image))

    def _create_overlay(
        self, connection: libvirt.virConnect, disk: ImageDisk, name: str | None = None
    ) -> None:
        """Create an overlay of the node's copy, named ``name`` or as the disk."""
        path = pool_target(connection, self._pool) / file_of_copy(disk.image)
        below = Backing(str(path), disk.format.value)
        xml = volume_xml(name or disk.volume, disk.size_gib, below)
        if not create(find_pool(connection, disk.pool), xml):
            raise PoolAtWork(f"pool {disk.pool!r} has an unexpected file {disk.volume!r}")

    def _begin(self, connection: libvirt.virConnect, disk: ImageDisk, unfinished_name: str) -> None:
        """Create the temporary overlay to copy from, and delete the unfinished volume.

        The overlay also marks the volume as unfinished.
        """
        pool = self._up_to_date(connection, disk.pool)
        earlier = _temporary_overlays(pool, disk.volume)
        if unfinished_name not in earlier:
            self._create_overlay(connection, disk, unfinished_name)
        for name in (disk.volume, *(each for each in earlier if each != unfinished_name)):
            existing = known_volume(pool, name)
            if existing is not None:
                delete(pool, existing)
        if keep_bytes := self._pools.space.keep_free_bytes(disk.pool):
            size_bytes = self._copy(connection, disk.image).info()[2]
            if free_bytes(connection, disk.pool) - keep_bytes < size_bytes:
                raise HypervisorError(
                    f"the image needs {size_bytes / GIB:.1f} GiB in pool {disk.pool!r}, where "
                    f"{keep_bytes / GIB:.1f} GiB must stay free: free some space there"
                )


def file_of_copy(image: str) -> str:
    """Return a copy's file name. AppArmor's profiles only let libvirt read files with this
    suffix.
    """
    return f"{image}{COPY_SUFFIX}"


def _unfinished_name(disk: ImageDisk) -> str:
    # AppArmor lets libvirt find the backing file of a helper's disk only with this suffix.
    return f"{disk.volume}.{disk.attempt}{'.qcow2' if disk.key else ''}"


def _temporary_overlays(pool: libvirt.virStoragePool, volume: str) -> list[str]:
    """Return the temporary overlays that mark a volume as unfinished."""
    return [name for name, _ in volumes_of(pool) if name.startswith(f"{volume}.")]


def _flatten(connection: libvirt.virConnect, disk: ImageDisk, unfinished_name: str) -> None:
    """Convert the temporary overlay, with its backing file, into a new volume."""
    pool = find_pool(connection, disk.pool)
    pool.createXMLFrom(
        volume_xml(disk.volume, disk.size_gib), pool.storageVolLookupByName(unfinished_name), 0
    )


def _delete_one(connection: libvirt.virConnect, disk: ImageDisk, name: str) -> None:
    delete_volume(connection, disk.pool, name)


def _content(connection: libvirt.virConnect, pool: str) -> PoolContent:
    found = find_pool(connection, pool)
    # During a write, libvirt refreshes the pool by itself after each part.
    with contextlib.suppress(PoolAtWork):
        refresh(found)
    copies = {
        image_of_file(name): int(volume.infoFlags(libvirt.VIR_STORAGE_VOL_GET_PHYSICAL)[2])
        for name, volume in volumes_of(found)
    }
    return PoolContent(copies, int(found.info()[3]), filesystem_of(pool_target(connection, pool)))


def _backing_path(volume: libvirt.virStorageVol) -> str | None:
    return etree.fromstring(volume.XMLDesc(0)).findtext("./backingStore/path")

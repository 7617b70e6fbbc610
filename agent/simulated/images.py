"""Implements the port ``ImagePool`` in memory: copies of images as bytes, and disks created from
them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from hashlib import sha256
from typing import Protocol, TypeVar

from agent.hypervisor.image_pool import DiskFacts, ImageDisk, PoolContent
from agent.hypervisor.pools import NodePools
from agent.simulated.guest import SimulatedDomain
from agent.simulated.storage import SimulatedStorage
from shared.derived.ceph_images import base_volume
from shared.errors import HypervisorError, HypervisorUnavailable
from shared.parts.attachments import PoolFile

T = TypeVar("T")


class Call(Protocol):
    """Runs ``function`` as a call to the simulated libvirt, with its hooks."""

    async def __call__(self, call: str, name: str, function: Callable[[], T]) -> T: ...


class SimulatedImages:
    """``domains`` are the node's, by name."""

    def __init__(
        self,
        storage: SimulatedStorage,
        domains: Mapping[str, SimulatedDomain],
        pools: NodePools,
        call: Call,
    ) -> None:
        self._storage = storage
        self._domains = domains
        self._pools = pools
        self._call = call

    @property
    def shared_pools(self) -> frozenset[str]:
        return self._pools.shared

    async def content(self) -> PoolContent:
        def read() -> PoolContent:
            copies = {image: len(data) for image, data in self._storage.copies.items()}
            return PoolContent(copies, self._storage.copies_bytes_max - sum(copies.values()))

        return await self._call("image_content", "", read)

    async def make_copy(self, image: str, size_bytes: int) -> None:
        def make() -> None:
            if image in self._storage.copies:
                raise HypervisorError(f"a copy of {image} already exists")
            self._storage.copies[image] = bytearray(size_bytes)

        await self._call("make_image_copy", image, make)

    async def write(self, image: str, offset: int, pieces: Sequence[bytes | memoryview]) -> None:
        def write() -> None:
            data = b"".join(pieces)
            self._copy(image)[offset : offset + len(data)] = data

        await self._call("write_image", image, write)

    async def digest(self, image: str, offset: int, size_bytes: int) -> bytes:
        def read() -> bytes:
            return sha256(self._copy(image)[offset : offset + size_bytes]).digest()

        return await self._call("read_image", image, read)

    async def flush(self) -> None:
        await self._call("flush_images", "", self._storage.flush)

    async def delete_copy(self, image: str) -> None:
        def delete() -> None:
            self._storage.copies.pop(image, None)

        await self._call("delete_image_copy", image, delete)

    async def needed(self) -> frozenset[str]:
        return await self._call("needed_images", "", self._needed)

    async def disk(self, pool: str, volume: str) -> DiskFacts | None:
        def read() -> DiskFacts | None:
            if volume not in self._storage.pool(pool):
                return None
            in_ceph = pool in self._storage.ceph_pools
            return DiskFacts(
                over=None if in_ceph else self._storage.over.get((pool, volume)),
                unfinished=bool(self._temporary_overlays(pool, volume)),
            )

        return await self._call("image_disk", volume, read)

    async def create_overlay(self, disk: ImageDisk) -> None:
        await self._call(
            "create_overlay", disk.volume, lambda: self._create_overlay(disk, disk.volume)
        )

    async def overlay_base_image(self, disk: ImageDisk) -> bool:
        def create() -> bool:
            volumes, base = self._storage.pool(disk.pool), base_volume(disk.image)
            if base in volumes and disk.volume not in volumes:
                self._create(disk, disk.volume)
                self._storage.over[disk.pool, disk.volume] = base
            return base in volumes

        is_overlay = disk.pool in self._storage.ceph_pools and not disk.copied
        return is_overlay and await self._call("create_overlay", disk.volume, create)

    async def copy_into(self, disk: ImageDisk) -> None:
        if disk.pool in self._storage.ceph_pools and not disk.copied:
            await self._upload_base_image(disk)
            await self.overlay_base_image(disk)
            return
        unfinished_name = f"{disk.volume}.{disk.attempt}"

        def begin() -> None:
            earlier = self._temporary_overlays(disk.pool, disk.volume)
            if unfinished_name not in earlier:
                self._create_overlay(disk, unfinished_name)
            for name in (disk.volume, *(each for each in earlier if each != unfinished_name)):
                self._storage.delete_volume(disk.pool, name)
            self._create(disk, disk.volume)
            self._storage.making[disk.pool, disk.volume] = None

        def end() -> None:
            if self._storage.making.pop((disk.pool, disk.volume), 0) is not None:
                raise HypervisorUnavailable("libvirtd died while it copied an image")
            self._storage.delete_volume(disk.pool, unfinished_name)

        async def copy() -> None:
            await self._call("begin_copy", disk.volume, begin)
            await asyncio.sleep(self._storage.copying_s)
            await self._call("end_copy", disk.volume, end)

        # libvirt continues the copy without its caller.
        copying = asyncio.ensure_future(copy())
        copying.add_done_callback(_ignore_result)
        await asyncio.shield(copying)

    async def _upload_base_image(self, disk: ImageDisk) -> None:
        volumes, base = self._storage.pool(disk.pool), base_volume(disk.image)
        upload = f"{base}.upload-{disk.volume.partition('.')[0]}-{disk.attempt}"

        def begin_upload() -> None:
            self._copy(disk.image)
            volumes[upload] = 1

        def rename() -> None:
            if upload not in volumes:
                raise HypervisorError(f"the upload of {disk.image} was deleted")
            volumes[base] = volumes.pop(upload)

        if base not in volumes:
            await self._call("begin_copy", disk.volume, begin_upload)
            await asyncio.sleep(self._storage.copying_s)
            await self._call("end_copy", disk.volume, rename)

    async def clear(self, pool: str, volume: str) -> None:
        def clear() -> None:
            for name in self._temporary_overlays(pool, volume):
                self._storage.delete_volume(pool, name)

        await self._call("clear_copy", volume, clear)

    def _needed(self) -> frozenset[str]:
        in_drives = (image for domain in self._domains.values() for image in domain.cdroms if image)
        return frozenset((*in_drives, *self._storage.over.values())) & self._storage.copies.keys()

    def _copy(self, image: str) -> bytearray:
        if image not in self._storage.copies:
            raise HypervisorError(f"this node's copy of {image} is missing")
        return self._storage.copies[image]

    def _temporary_overlays(self, pool: str, volume: str) -> list[str]:
        return [name for name in self._storage.pool(pool) if name.startswith(f"{volume}.")]

    def _create_overlay(self, disk: ImageDisk, name: str) -> None:
        if disk.image not in self._storage.copies:
            raise HypervisorError(f"this node has no copy of {disk.image}")
        self._create(disk, name)
        self._storage.over[disk.pool, name] = disk.image

    def _create(self, disk: ImageDisk, name: str) -> None:
        self._storage.create(PoolFile(pool=disk.pool, name=name), disk.size_gib, disk.key)


def _ignore_result(copying: asyncio.Future[None]) -> None:
    if not copying.cancelled():
        copying.exception()

"""Defines what the driver does with the volumes of any pool, and implements it for directories."""

from __future__ import annotations

from collections.abc import Collection
from functools import partial
from pathlib import Path
from typing import Protocol

import libvirt

from agent.hypervisor.disk_names import disk_target
from agent.hypervisor.disk_plan import PoolVolumes
from agent.hypervisor.image_pool import COPY_SUFFIX
from agent.libvirt.connection import UNREADABLE
from agent.libvirt.domains.internal import HELPER_PREFIX
from agent.libvirt.storage import checkpoints, qcow2_header, volumes
from agent.libvirt.storage.disk_domains import running_helper
from agent.libvirt.storage.encrypted_files import empty_volume, is_unfinished, key_in, write_volume
from agent.libvirt.storage.growing import grow_by_helper
from agent.libvirt.storage.pools import LibvirtPools
from agent.libvirt.storage.qcow2_header import PAGE_BYTES
from agent.libvirt.storage.streams import OpenVolume, upload
from agent.libvirt.xml.disk_source import CHAIN_MAX, DiskSource, Layer, common_key, export_in
from agent.libvirt.xml.domain import disk_element
from shared.errors import DiskMissing, HypervisorError
from shared.parts.attachments import PoolFile
from shared.parts.encryption.disk_keys import ChainFile
from shared.parts.spec_parts import IoLimits
from shared.text.units import GIB

# QEMU's word for a dirty bitmap that a killed QEMU has left.
_BROKEN = "inconsistent"


class VolumeStore(Protocol):
    """The qcow2 volumes of one pool. Methods raise HypervisorError, DiskMissing and PoolSilent."""

    async def names(self) -> tuple[str, ...]: ...

    async def content(self, near: Collection[str] | None = None) -> PoolVolumes:
        """See ``GuestDisks.content``."""
        ...

    async def free_bytes(self) -> int: ...

    async def source(self, name: str) -> DiskSource:
        """Return how QEMU opens a volume, and give libvirt its key. May raise KeyMissing."""
        ...

    async def chain(self, name: str) -> tuple[Layer, ...]:
        """Return a volume and its backing chain by their headers; nothing for a file in clear."""
        ...

    async def backing(self, name: str, format: str = "qcow2") -> volumes.Backing:
        """Return how the header of an overlay refers to a volume."""
        ...

    async def ensure(self, name: str, size_gib: int, *, make: bool, key: str) -> None:
        """See ``Hypervisor.ensure_volume``."""
        ...

    async def create(
        self, name: str, size_bytes: int, over: volumes.Backing | None = None, *, key: str
    ) -> None:
        """Create an empty volume, encrypted unless ``key`` is empty; fails if it exists.

        Every file that gets data of a guest is created here, or is a byte-for-byte copy of one.
        """
        ...

    async def grow(self, name: str, size_bytes: int) -> None:
        """Enlarge a volume that no guest uses, unless it has at least this size."""
        ...

    async def read(self, name: str, offset: int, size_bytes: int) -> bytes:
        """Return a small part of a volume as it is stored."""
        ...

    async def write_header(self, name: str, head: bytes) -> None: ...

    async def delete(self, name: str) -> None:
        """Delete a volume, if it exists."""
        ...

    async def claim(self, name: str) -> None:
        """Prepare for a QEMU that will write to a volume. May raise DiskLocked."""
        ...


def store_of(pools: LibvirtPools, pool: str) -> VolumeStore:
    return pools.ceph.get(pool) or DirectoryStore(pools, pool)


class DirectoryStore:
    def __init__(self, pools: LibvirtPools, pool: str) -> None:
        self._pools = pools
        self._pool = pool

    async def names(self) -> tuple[str, ...]:
        return await self._pools.call(self._pool, partial(volumes.list_volumes, pool=self._pool))

    async def content(self, near: Collection[str] | None = None) -> PoolVolumes:
        return await self._pools.call(self._pool, self._content)

    async def free_bytes(self) -> int:
        return await self._pools.call(self._pool, partial(volumes.free_bytes, pool=self._pool))

    async def source(self, name: str) -> DiskSource:
        path, chain = await self._path(name), tuple[Layer, ...]()
        if self._pools.keys.is_used:
            chain = await self.chain(name)
        if key := common_key(chain):
            await self._pools.keys.offer(key)
        return DiskSource(path, chain)

    async def chain(self, name: str) -> tuple[Layer, ...]:
        """An image's header, which a user has written, is never read."""
        chain, path, format = list[ChainFile](), await self._path(name), "qcow2"
        while len(chain) < CHAIN_MAX:
            if chain and (name.endswith(COPY_SUFFIX) or format != "qcow2"):
                return (*chain, ChainFile(path, format))
            head = await self.read(name, 0, PAGE_BYTES)
            if not chain and not qcow2_header.is_encrypted(head):
                return ()
            chain.append(ChainFile(path, format, await key_in(self.read, name, head)))
            if not (path := qcow2_header.backing_file(head)):
                return tuple(chain)
            if (export := export_in(path)) is not None:
                return (*chain, export)
            path = qcow2_header.path_in(path)
            name, format = Path(path).name, qcow2_header.backing_format(head)
        raise HypervisorError(f"volume {chain[0].path!r} has over {CHAIN_MAX} backing files")

    async def backing(self, name: str, format: str = "qcow2") -> volumes.Backing:
        return volumes.Backing(await self._path(name), format)

    async def ensure(self, name: str, size_gib: int, *, make: bool, key: str) -> None:
        if key and make and await self.lacks(name):
            await self.create(name, size_gib * GIB, key=key)
            return
        make = make and not key
        await self._pools.call(
            self._pool,
            lambda connection: volumes.ensure_volume(
                connection, self._pool, name, size_gib, make=make
            ),
        )

    async def create(
        self, name: str, size_bytes: int, over: volumes.Backing | None = None, *, key: str
    ) -> None:
        pools, pool = self._pools, self._pool
        if key:
            data = partial(empty_volume, size_bytes, over, key, pools.keys.passphrase(key))
            await pools.call(pool, lambda c: write_volume(c, pool, name, data, pools.files_socket))
        else:
            await pools.call(pool, lambda c: volumes.create_disk(c, pool, name, size_bytes, over))

    async def grow(self, name: str, size_bytes: int) -> None:
        source = await self.source(name)

        def grow_encrypted(connection: libvirt.virConnect) -> None:
            head = OpenVolume(connection, self._volume(connection, name)).read(0, PAGE_BYTES)
            if qcow2_header.disk_bytes(head) < size_bytes:
                grow_by_helper(connection, PoolFile(pool=self._pool, name=name), source, size_bytes)

        def grow(connection: libvirt.virConnect) -> None:
            volume = self._volume(connection, name)
            if volume.info()[1] >= size_bytes:
                return
            try:
                volume.resize(size_bytes, 0)
            except libvirt.libvirtError as error:
                if _BROKEN not in str(error):
                    raise
                # Only QEMU can tell these bitmaps from those of a QEMU that still runs.
                disk = disk_element(disk_target(0), volume.path(), name, IoLimits())
                with running_helper(connection, f"{HELPER_PREFIX}mend-{name}", disk) as domain:
                    checkpoints.delete_broken(domain)
                volume.resize(size_bytes, 0)

        await self._pools.call(self._pool, grow_encrypted if source.key else grow)

    async def read(self, name: str, offset: int, size_bytes: int) -> bytes:
        def read_part(connection: libvirt.virConnect) -> bytes:
            return OpenVolume(connection, self._volume(connection, name)).read(offset, size_bytes)

        return await self._pools.call(self._pool, read_part)

    async def write_header(self, name: str, head: bytes) -> None:
        await self._pools.call(
            self._pool,
            lambda connection: upload(connection, self._volume(connection, name), 0, [head]),
        )

    async def delete(self, name: str) -> None:
        await self._pools.call(
            self._pool, partial(volumes.delete_volume, pool=self._pool, volume=name)
        )

    async def claim(self, name: str) -> None:
        """Do nothing: QEMU and virtlockd lock files themselves."""

    async def lacks(self, name: str) -> bool:
        """Return whether a volume is missing, or is an encrypted one that was never finished."""

        def check(connection: libvirt.virConnect) -> bool:
            volume = volumes.find_volume(volumes.find_pool(connection, self._pool), name)
            return volume is None or is_unfinished(volume)

        return await self._pools.call(self._pool, check)

    async def _path(self, name: str) -> str:
        return str(await self._pools.target(self._pool) / name)

    def _volume(self, connection: libvirt.virConnect, name: str) -> libvirt.virStorageVol:
        volume = volumes.find_volume(volumes.find_pool(connection, self._pool), name)
        if volume is None:
            raise DiskMissing(f"pool {self._pool!r} has no volume {name!r}")
        return volume

    def _content(self, connection: libvirt.virConnect) -> PoolVolumes:
        found = volumes.find_pool(connection, self._pool)
        volumes.refresh(found)
        sizes, allocated, below, encrypted = {}, {}, {}, set()
        for name, volume in volumes.volumes_of(found):
            try:
                root = volumes.described(volume)
            except UNREADABLE:
                continue  # the name of its backing file is not NovaCron's
            if root is None:
                continue
            sizes[name] = int(root.findtext("./capacity", "0"))
            allocated[name] = int(root.findtext("./allocation", "0"))
            path = root.findtext("./backingStore/path")
            if path:
                below[name] = Path(path).name
            if root.find("./target/encryption") is not None:
                encrypted.add(name)
        return PoolVolumes(
            sizes_bytes=sizes,
            allocated_bytes=allocated,
            below=below,
            encrypted=frozenset(encrypted),
        )

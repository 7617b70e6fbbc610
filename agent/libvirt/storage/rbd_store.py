"""Implements ``VolumeStore`` for a Ceph pool: each volume is qcow2 data in an RBD image.

- An image has its full size from the start, and is never resized while a QEMU has it open: QEMU
  remembers the size, and would shrink the image again at its next write beyond that.
- Volumes are looked up by *family*, the part of the name that all volumes of a disk have in common.
  An index names the few families that have overlays of another's volumes.
- A *base image* is the pool's copy of an image. Nothing writes to it.
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
import re
from collections.abc import Collection, Iterable, Sequence

import libvirt
from lxml import etree
from msgspec import Struct

from agent.hypervisor.disk_names import CEPH_SECRET_PREFIX, ceph_directory
from agent.hypervisor.disk_plan import PoolVolumes
from agent.hypervisor.restores import Export
from agent.libvirt.connection import LibvirtLink
from agent.libvirt.storage import qcow2_header
from agent.libvirt.storage.ceph_client import CephClient
from agent.libvirt.storage.encrypted_files import empty_volume, key_in
from agent.libvirt.storage.growing import grow_by_helper
from agent.libvirt.storage.key_secrets import LibvirtKeys
from agent.libvirt.storage.rbd_data import RbdData
from agent.libvirt.storage.volumes import Backing
from agent.libvirt.xml.disk_source import CHAIN_MAX, DiskSource, RbdImage, common_key, export_in
from shared.derived.ceph_images import image_of_volume
from shared.errors import DiskLocked, DiskMissing, HypervisorError, PoolAtWork, PoolSilent
from shared.messages.pools import DesiredPool
from shared.parts.attachments import PoolFile
from shared.text.units import GIB, MIB

_OVERLAY_INDEX = "novacron.overlays"
# Half of the worker's threads, so that a listing delays no other call.
_READS_AT_ONCE_MAX = 8
_PROBE_VALID_S = 1.0


def image_bytes(size_bytes: int) -> int:
    """Return the size of the RBD image for a disk; only written parts take space.

    qcow2 needs little for its metadata, but discards can fragment it by a tenth of the disk.
    """
    return (size_bytes * 9 // 8 // (4 * MIB) + 16) * 4 * MIB


def is_base_image(name: str) -> bool:
    """Return whether a volume is a base image, or the upload of one."""
    return image_of_volume(name) is not None


def _family(name: str) -> str:
    return re.split(r"[+.]", name, maxsplit=1)[0]


class _Volume(Struct, frozen=True):
    size_bytes: int
    used_bytes: int
    backing: str | None
    is_encrypted: bool = False


class RbdStore:
    def __init__(
        self, link: LibvirtLink, pool: DesiredPool, python: Sequence[str], keys: LibvirtKeys
    ) -> None:
        assert pool.ceph is not None, "it is a Ceph pool"
        self.name = pool.name
        self.client = CephClient(pool.name, pool.ceph, pool.key, python)
        self._call = self.client.call
        self._link = link
        self._keys = keys
        self._reads = asyncio.Semaphore(_READS_AT_ONCE_MAX)
        self._secret_lock = asyncio.Lock()
        self._probed: tuple[Collection[str], float] = ((), 0.0)

    async def names(self, prefix: str = "") -> tuple[str, ...]:
        return tuple(await self._call("names", prefix))

    async def has(self, name: str) -> bool:
        return name in await self.names(name)

    async def content(self, near: Collection[str] | None = None) -> PoolVolumes:
        found: dict[str, _Volume | None] = {}
        names = list(await (self.names() if near is None else self._relatives(near)))
        while names:
            found |= zip(names, await self._inspect_all(names), strict=True)
            backing = {volume.backing for volume in found.values() if volume and volume.backing}
            names = [name for name in backing - found.keys() if near and not is_base_image(name)]
        volumes = {name: volume for name, volume in found.items() if volume is not None}
        return PoolVolumes(
            sizes_bytes={name: volume.size_bytes for name, volume in volumes.items()},
            allocated_bytes={name: volume.used_bytes for name, volume in volumes.items()},
            below={name: volume.backing for name, volume in volumes.items() if volume.backing},
            has_base_images=True,
            encrypted=frozenset(name for name, volume in volumes.items() if volume.is_encrypted),
        )

    async def usage(self) -> tuple[int, int]:
        """Return the pool's size and its free space in bytes, after replication and quota."""
        stats = await self._call("usage")
        stored, free = stats.get("stored", 0), stats.get("max_avail", 0)
        if not stored and not free:
            raise PoolSilent(f"Ceph reports no size for storage pool {self.name!r}: start ceph-mgr")
        size = min(stored + free, stats.get("quota_bytes") or stored + free)
        return size, max(0, size - stored)

    async def free_bytes(self) -> int:
        return (await self.usage())[1]

    async def used_bytes(self, name: str) -> int:
        """Return the space that a volume takes with its backing chain."""
        images = [layer.name for layer in await self.chain(name) if isinstance(layer, RbdImage)]
        return sum(volume.used_bytes for volume in await self._inspect_all(images) if volume)

    async def source(self, name: str) -> DiskSource:
        """Read a volume's backing chain, and give libvirt the keys, which a restart loses."""
        chain = await self.chain(name)
        if key := common_key(chain):
            await self._keys.offer(key)
        async with self._secret_lock:
            await self._link.read(self._set_secret)
        return DiskSource(f"{ceph_directory(self.name)}/{name}", chain)

    async def backing(self, name: str, format: str = "qcow2") -> Backing:
        return Backing(f"rbd:{self.client.source.pool}/{name}", format)

    async def ensure(self, name: str, size_gib: int, *, make: bool, key: str) -> None:
        await self.probe()  # a start then waits with its permit unused
        if make and not await self.has(name):
            await self.create(name, size_gib * GIB, key=key)
        size_bytes = qcow2_header.disk_bytes(await self._header(name))
        if size_bytes < size_gib * GIB or (make and size_bytes != size_gib * GIB):
            raise HypervisorError(
                f"volume {name!r} in pool {self.name!r} has {size_bytes / GIB:g} GiB, "
                f"not {size_gib}"
            )

    async def create(
        self, name: str, size_bytes: int, over: Backing | None = None, *, key: str
    ) -> None:
        passphrase = key and self._keys.passphrase(key)
        data = await asyncio.to_thread(empty_volume, size_bytes, over, key, passphrase)
        if over is not None:
            await self.read(qcow2_header.name_in(over.path), 0, 1)  # raises if it is missing
        await self.create_image(name, data)

    async def create_image(self, name: str, head: bytes, length: int = 0) -> None:
        """Create the RBD image of a volume, which appears only once it has its first bytes."""
        below = qcow2_header.backing_name(head)
        if below and not is_base_image(below) and _family(below) != _family(name):
            await self._call("add_key", _OVERLAY_INDEX, f"{_family(below)}/{_family(name)}")
        size_bytes = image_bytes(max(length, qcow2_header.disk_bytes(head)))
        await self._call("create", name, size_bytes, data=head)

    async def grow(self, name: str, size_bytes: int) -> None:
        if qcow2_header.disk_bytes(await self._header(name)) >= size_bytes:
            return
        await self.check_closed(name)
        await self.extend(name, size_bytes)
        file, source = PoolFile(pool=self.name, name=name), await self.source(name)
        await self._link.act(lambda found: grow_by_helper(found, file, source, size_bytes))

    async def extend(self, name: str, size_bytes: int) -> bool:
        """Make a volume's RBD image large enough for a disk size; False if it is open."""
        present_bytes, clients = await self._call("status", name)
        if present_bytes >= image_bytes(size_bytes):
            return True
        if not clients:
            await self._call("grow", name, image_bytes(size_bytes))
        return not clients

    async def read(self, name: str, offset: int, size_bytes: int) -> bytes:
        return bytes(await self._call("read", name, offset, size_bytes))

    def data(self, loop: asyncio.AbstractEventLoop, name: str, length: int) -> RbdData:
        return RbdData(self.client, loop, name, length)

    async def write_header(self, name: str, head: bytes) -> None:
        await self.check_closed(name)
        await self._call("write_head", name, data=head)

    async def delete(self, name: str) -> None:
        await self._call("remove", name)

    async def claim(self, name: str) -> None:
        """Refuse a second writer, which librbd would admit. No client proves nothing: a start
        still needs its permit. Also extends the images of a disk that grew while they were open.
        """
        await self._call("try_write")  # in a full pool, QEMU would hang as it opens the image
        if clients := await self._call("evict", name):
            raise DiskLocked(
                f"volume {name!r} in pool {self.name!r} is still open at {clients[0]}; the VM "
                "starts once it is free. Ceph takes 30 s to notice that a client has died"
            )
        # The lock then names even an idle guest, so that the next start can evict it.
        await self._call("lock_on_read", name, True)
        size_bytes = qcow2_header.disk_bytes(await self._header(name))
        for layer in (await self.source(name)).chain:
            if isinstance(layer, RbdImage) and not is_base_image(layer.name):
                await self._call("evict", layer.name)
                await self.extend(layer.name, size_bytes)

    async def share(self, name: str) -> None:
        """Let a helper read a volume's chain beside a guest. If it took their locks, it would
        blocklist a guest that has lost Ceph for a while.
        """
        for layer in await self.chain(name):
            if isinstance(layer, RbdImage) and not is_base_image(layer.name):
                await self._call("lock_on_read", layer.name, False)

    async def check_closed(self, name: str) -> None:
        """Raise PoolAtWork while a client on any node has a volume open; evict a dead one."""
        if clients := await self._call("evict", name):
            raise PoolAtWork(f"volume {name!r} in pool {self.name!r} is open at {clients[0]}")

    async def probe(self, names: Collection[str] = ()) -> None:
        """Raise PoolSilent unless the pool takes writes, and these volumes can be read."""
        loop = asyncio.get_running_loop()
        if names == self._probed[0] and loop.time() < self._probed[1]:
            return
        await self._call("try_write")
        for name in names:
            with contextlib.suppress(DiskMissing):
                await self.read(name, 0, 1)
        self._probed = names, loop.time() + _PROBE_VALID_S

    async def forget_key(self) -> None:
        """Take the key from libvirt; running guests have their own copy."""
        usage = (libvirt.VIR_SECRET_USAGE_TYPE_CEPH, CEPH_SECRET_PREFIX + self.name)
        with contextlib.suppress(HypervisorError):
            await self._link.read(lambda found: found.secretLookupByUsage(*usage).undefine())

    def _set_secret(self, connection: libvirt.virConnect) -> None:
        usage = CEPH_SECRET_PREFIX + self.name
        try:
            secret = connection.secretLookupByUsage(libvirt.VIR_SECRET_USAGE_TYPE_CEPH, usage)
        except libvirt.libvirtError:
            root = etree.Element("secret", ephemeral="yes", private="yes")
            etree.SubElement(etree.SubElement(root, "usage", type="ceph"), "name").text = usage
            secret = connection.secretDefineXML(etree.tostring(root, encoding="unicode"))
        secret.setValue(base64.b64decode(self.client.key))

    async def _header(self, name: str) -> bytes:
        return await self.read(name, 0, qcow2_header.PAGE_BYTES)

    async def chain(self, name: str) -> tuple[RbdImage | Export, ...]:
        """Return a volume and its backing images. A base image's header, which a user has
        written, is never read.
        """
        chain, format = list[RbdImage](), "qcow2"
        while len(chain) < CHAIN_MAX:
            if is_base_image(name) or format != "qcow2":
                return (*chain, RbdImage(self.name, self.client.source, name, format))
            head = await self._header(name)
            key = await key_in(self.read, name, head)
            chain.append(RbdImage(self.name, self.client.source, name, format, key))
            if not (below := qcow2_header.backing_file(head)):
                return tuple(chain)
            if (export := export_in(below)) is not None:
                return (*chain, export)
            name, format = qcow2_header.name_in(below), qcow2_header.backing_format(head)
        raise HypervisorError(f"volume {chain[0].name!r} has over {CHAIN_MAX} backing images")

    async def _relatives(self, near: Collection[str]) -> list[str]:
        """Return the volumes of some families, and of those that may have overlays of them."""
        families, names = sorted({*map(_family, near)}), list[str]()
        for family in families:  # grows meanwhile
            names += [name for name in await self.names(family) if _family(name) == family]
            keys = await self._call("keys", _OVERLAY_INDEX, f"{family}/")
            families += sorted({key.partition("/")[2] for key in keys}.difference(families))
        return names

    async def _inspect_all(self, names: Iterable[str]) -> list[_Volume | None]:
        tasks = [asyncio.ensure_future(self._inspect(name)) for name in names]
        try:
            return await asyncio.gather(*tasks)
        finally:
            for task in tasks:
                task.cancel()

    async def _inspect(self, name: str) -> _Volume | None:
        try:
            async with self._reads:
                size_bytes, used_bytes = await self._call("sizes", name)
                head = b"" if is_base_image(name) else await self._header(name)
        except DiskMissing:
            return None
        if not qcow2_header.is_qcow2(head):
            return _Volume(size_bytes, used_bytes, None)
        backing, is_encrypted = qcow2_header.backing_name(head), qcow2_header.is_encrypted(head)
        return _Volume(qcow2_header.disk_bytes(head), used_bytes, backing, is_encrypted)

"""Manages a Ceph pool as a whole: its facts, its marker and its base images."""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
from collections.abc import Callable, Collection, Mapping

import libvirt

from agent.hypervisor.image_pool import ImageDisk
from agent.hypervisor.pool_space import PoolSpace
from agent.hypervisor.pools import MARKER
from agent.hypervisor.restores import DiskRestores
from agent.libvirt.storage import streams
from agent.libvirt.storage.ceph_client import (
    CephFull,
    CephUnreachable,
    CephUnresponsive,
    ImageExists,
)
from agent.libvirt.storage.file_claims import KeepReason, Use
from agent.libvirt.storage.rbd_store import RbdStore, is_base_image
from shared.derived.ceph_images import base_volume
from shared.errors import DiskMissing, FieldError, HypervisorError, PoolAtWork, PoolSilent
from shared.messages.pools import PoolTrial
from shared.parts.attachments import PoolFile
from shared.parts.inventory import PoolFacts
from shared.parts.pools import STALL_FULL, STALL_UNRESPONSIVE
from shared.runtime.timeouts import TIMEOUT_FACTOR
from shared.text.units import GIB

# The leader waits ten seconds for the answer.
_TRIAL_LIMIT_S = 8.0 * TIMEOUT_FACTOR
_SECTOR_BYTES = 512
# ``ceph_worker.py`` creates an image under this longer name, and deletes that with the image.
_DRAFT = ".new"
# Every node asks the monitors for the map of OSDs, which has 2 kB for each.
_SERVERS_VALID_S = 300.0


class CephPool(RbdStore):
    _servers: tuple[str, ...] = ()
    _servers_read_s = -math.inf

    async def facts(self) -> PoolFacts:
        """Raise PoolSilent for any fault, also if the pool is full."""
        try:
            size_bytes, free_bytes = await self.usage()
            await self.probe()  # monitors answer even while no OSD does
        except HypervisorError as error:
            raise PoolSilent(str(error)) from error
        return PoolFacts(
            name=self.name,
            capacity_gib=size_bytes / GIB,
            free_gib=free_bytes / GIB,
            shared=True,
            servers=await self._read_servers(),
        )

    async def _read_servers(self) -> tuple[str, ...]:
        """Return the addresses that routers close; the last known ones if Ceph does not answer."""
        now_s = asyncio.get_running_loop().time()
        if now_s - self._servers_read_s >= _SERVERS_VALID_S:
            with contextlib.suppress(HypervisorError):
                monitors = await self._call("addresses", "mon")
                found = {*monitors, *await self._call("addresses", "osd")}
                self._servers, self._servers_read_s = tuple(sorted(found)), now_s
        return self._servers

    async def stall(self) -> str:
        """Return why the pool's guests wait for their I/O; empty if nothing shows that they do."""
        try:
            await self.probe()
        except CephFull:
            return STALL_FULL
        except CephUnresponsive:
            return STALL_UNRESPONSIVE
        except HypervisorError:
            return ""  # a fault of the node, such as a missing key: guests have their own
        return ""

    async def read_marker(self) -> bytes | None:
        with contextlib.suppress(DiskMissing):
            return bytes(await self._call("read_object", MARKER))
        return None

    async def create_marker(self, content: bytes) -> None:
        with contextlib.suppress(ImageExists):
            await self._call("create_object", MARKER, data=content)

    async def try_pool(self) -> PoolTrial:
        """Connect and write to a pool, and close the connection again."""
        try:
            async with asyncio.timeout(_TRIAL_LIMIT_S):
                size_bytes, free_bytes = await self.usage()
                await self._call("try_blocklist")  # or no VM would start after a crash
                marker = await self.read_marker() or b""
                if free_bytes:
                    await self.probe()
            return PoolTrial(
                capacity_gib=size_bytes / GIB, free_gib=free_bytes / GIB, marker=marker
            )
        except TimeoutError:
            pointer, why = "/ceph", "Ceph does not respond: the node must reach monitors and OSDs"
        except HypervisorError as error:
            pointer, why = (
                error.pointer if isinstance(error, CephUnreachable) else "/ceph",
                str(error),
            )
        finally:
            await self.client.close()
        return PoolTrial(errors=(FieldError(pointer, "unusable", why),))

    async def keep_reasons(
        self, files: Collection[PoolFile], domains: Mapping[PoolFile, str]
    ) -> dict[PoolFile, KeepReason]:
        """Return why some of a pool's ``files`` must stay; ``domains`` use them on this node.

        An overlay that is deleted as well is no reason to keep its backing volume.
        """
        names = {file.name for file in files}
        content = await self.content(None if any(map(is_base_image, names)) else names)
        reasons = {
            file.name: f"domain {domains[file]!r} uses it" for file in files if file in domains
        }
        leaving = {*names, *(name + _DRAFT for name in names)}
        staying = sorted(content.below.keys() - leaving | reasons.keys())
        for overlay in staying:  # grows meanwhile
            if (below := content.below.get(overlay, "")) in names and below not in reasons:
                reasons[below] = f"volume {overlay!r} is an overlay of it"
                staying.append(below)
        return {
            file: KeepReason(reasons[file.name], Use.CERTAIN)
            for file in files
            if file.name in reasons
        }

    async def upload_base(
        self,
        image: str,
        open_copy: Callable[[libvirt.virConnect], streams.VolumeData],
        space: PoolSpace,
    ) -> None:
        """Copy the node's copy of an image into the pool, unless it is there.

        It gets its name once it is verified. Of concurrent uploads, the first to finish counts.
        """
        name = base_volume(image)
        if await self.has(name):
            return
        length, used_bytes = await self._link.move_content(
            lambda connection: open_copy(connection).sizes()
        )
        needed_bytes = space.reserve_bytes(self.name) + used_bytes
        await space.make_space(self.name, needed_bytes, self.free_bytes)
        if await self.free_bytes() < needed_bytes:
            raise HypervisorError(
                f"pool {self.name!r} lacks {used_bytes / GIB:.1f} GiB for its copy of {image}: "
                "free some space there"
            )
        upload = f"{name}.upload-{os.urandom(4).hex()}"
        target = self.data(asyncio.get_running_loop(), upload, length)

        def fill(connection: libvirt.virConnect) -> None:
            sent = streams.copy(open_copy(connection), target, b"", _ignore, _ignore)
            if sent != streams.digest(target, _ignore):
                raise HypervisorError(f"{image} differs from the original in pool {self.name!r}")

        try:
            await self._call("create_empty", upload, length + -length % _SECTOR_BYTES)
            await self._link.run_long(fill)
            with contextlib.suppress(ImageExists):
                await self._call("rename", upload, name)
            if not await self.has(name):
                raise PoolAtWork(f"another node is copying {image} into pool {self.name!r}")
        finally:
            with contextlib.suppress(HypervisorError):
                await self.delete(upload)

    async def create_disk(self, restores: DiskRestores, disk: ImageDisk) -> None:
        """Create a disk from the pool's base image; it appears only once it is complete."""
        base = await self.backing(base_volume(disk.image), disk.format.value)
        if not disk.copied:
            await self.create(disk.volume, disk.size_gib * GIB, base, key=disk.key)
            return
        overlay, copy = (
            PoolFile(pool=disk.pool, name=f"{disk.volume}.{part}.qcow2")
            for part in ("source", "copy")
        )
        await restores.end_leftover(copy)
        await self.clear(disk.volume)
        await self.create(overlay.name, disk.size_gib * GIB, base, key=disk.key)
        await restores.copy(overlay, copy, disk.size_gib, _ignore)
        await self.delete(overlay.name)
        await self._call("rename", copy.name, disk.volume)

    async def clear(self, volume: str) -> None:
        """Delete what an interrupted ``create_disk`` has left."""
        for name in await self.names(f"{volume}."):
            await self.delete(name)


def _ignore(*progress: int) -> None:
    """Take no note of progress."""

"""Lays the disks of a VM that comes over this node's copies of images, as they are on its old node.

Then only the VM's own data are copied. What the files here say counts, and the source compares it
with its own: if anything differs, as after an upgrade of one of the three, it copies whole disks.
"""

from __future__ import annotations

import logging

from agent.hypervisor.image_pool import ImageDisk, ImagePool
from agent.migration.file_fetch import FileFetches
from shared.derived.vm_properties import written_files
from shared.errors import HypervisorError, HypervisorUnavailable
from shared.messages.protocol import Desired, MigrationOrder
from shared.records.images import ImageOrder

log = logging.getLogger(__name__)


class ImageDisks:
    def __init__(self, pool: ImagePool, files: FileFetches) -> None:
        self._pool = pool
        self._files = files

    async def have(self, desired: Desired, order: MigrationOrder) -> dict[str, ImageOrder] | None:
        """Return the images, by disk, over which disks can be laid; None while these are fetched.

        An image that cannot be fetched holds up no migration: the whole disk is copied then. So is
        one into a pool that other nodes share, since they may lack the image.
        """
        orders = {image.id: image for image in desired.images}
        own = {disk.name for disk in desired.spec.disks if disk.pool not in self._pool.shared_pools}
        found = {
            origin.disk: orders[origin.image]
            for origin in desired.origins
            if origin.disk in own.intersection(order.over_images) and origin.image in orders
        }
        if not found:
            return {}
        try:
            needed = {each.id: each for each in found.values()}
            return found if await self._files.have_images(desired.vm_id, needed) else None
        except HypervisorUnavailable:
            raise
        except HypervisorError as error:
            log.warning("%s: its disks are copied with their images: %s", desired.name, error)
            return {}

    async def make(
        self, pool: str, volume: str, size_gib: int, image: ImageOrder, attempt: int, key: str
    ) -> None:
        await self._pool.create_overlay(
            ImageDisk(
                pool=pool,
                volume=volume,
                size_gib=size_gib,
                image=image.id,
                format=image.format,
                attempt=attempt,
                key=key,
            )
        )

    async def find(self, desired: Desired, order: MigrationOrder) -> dict[str, str]:
        """Return the image below each disk that was laid over one here."""
        found = {}
        written = written_files(desired.vm_id, desired.spec, desired.disks)
        for disk, file in zip(desired.spec.disks, written, strict=True):
            if disk.name in order.over_images:
                facts = await self._pool.disk(file.pool, file.name)
                if facts is not None and facts.over is not None:
                    found[disk.name] = facts.over
        return found

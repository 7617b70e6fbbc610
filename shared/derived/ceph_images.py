"""Names *base images*: the copies of images in a Ceph pool, on which its disks are overlays."""

from __future__ import annotations

import re
from collections.abc import Iterable

from shared.model import DiskSpec
from shared.records.pools import Pool
from shared.runtime.ids import looks_like_id

# A node uploads a base image under a temporary name, and renames it when it is complete.
_NAME = re.compile(r"(image-\w+)\.img(\.upload-[\w.-]+)?")


def base_volume(image_id: str) -> str:
    return f"{image_id}.img"


def image_of_volume(volume: str) -> str | None:
    """Return the image of a base image or of its upload; None for any other volume."""
    found = _NAME.fullmatch(volume)
    return found[1] if found and looks_like_id(found[1]) else None


def ceph_pools_of(pools: Iterable[Pool], disks: Iterable[DiskSpec]) -> tuple[str, ...]:
    """Return the Ceph pools of disks. Only nodes that have such a pool can copy from it."""
    used = {disk.pool for disk in disks}
    return tuple(sorted(pool.name for pool in pools if pool.ceph and pool.name in used))

"""Defines the port to a node's copies of images, and to the disks created from them.

A copy is a file with exactly an image's content, named by the image's ID, in a pool of its own.
Disks may be overlays of it: they hold only the differences, and read the rest from the copy for as
long as they exist. Both implementations pass ``tests/contract/disks/test_image_pool.py``.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import PurePath
from typing import Protocol

from msgspec import Struct

from shared.parts.pools import COPY_RESERVE_GIB
from shared.records.images import ImageFormat
from shared.text.units import GIB

# The pool usually shares its file system with guests' disks, and guests pause when it is full.
RESERVE_BYTES = COPY_RESERVE_GIB * GIB
# In this time, even a fast disk writes less than the free space reserve.
SPACE_CHECK_PERIOD_S = 2.0
COPY_SUFFIX = ".img"


def image_of_file(file: str) -> str:
    """Return the image that a file is a copy of, from its name or path."""
    return PurePath(file).name.removesuffix(COPY_SUFFIX)


class PoolContent(Struct, frozen=True):
    """The size in bytes of each copy, complete or not, and the free space of ``filesystem``."""

    copies: Mapping[str, int]
    free_bytes: int
    filesystem: str = ""

    def has_space(self, size_bytes: int) -> bool:
        """Return whether a copy fits, and leaves RESERVE_BYTES for the guests' disks."""
        return self.free_bytes - RESERVE_BYTES >= size_bytes


class ImageDisk(Struct, frozen=True, kw_only=True):
    """A disk to create from an image. ``attempt`` tells repeated attempts apart.

    ``copied``: it must be no overlay, even of the base image in a Ceph pool. It is encrypted with
    ``key``, if there is one.
    """

    pool: str
    volume: str
    size_gib: int
    image: str
    format: ImageFormat
    attempt: int
    copied: bool = False
    key: str = ""


class DiskFacts(Struct, frozen=True, kw_only=True):
    """The state of a volume. ``over``: the copy that is its backing file, if any. ``unfinished``: a
    full copy of an image into the volume, or the creation of an encrypted one, was interrupted.
    """

    over: str | None = None
    unfinished: bool = False


class ImagePool(Protocol):
    """All raise HypervisorUnavailable, and HypervisorError with the reason."""

    @property
    def shared_pools(self) -> frozenset[str]:
        """Return the pools that other nodes use too: no volume in them is an overlay of a copy."""
        ...

    async def content(self) -> PoolContent: ...

    async def make_copy(self, image: str, size_bytes: int) -> None:
        """Create an empty copy."""
        ...

    async def write(self, image: str, offset: int, pieces: Sequence[bytes | memoryview]) -> None:
        """Write bytes into a copy, one piece after the other, starting at ``offset``."""
        ...

    async def digest(self, image: str, offset: int, size_bytes: int) -> bytes:
        """Read back part of a copy, and return its SHA-256."""
        ...

    async def flush(self) -> None:
        """Return once all written data would survive a power loss."""
        ...

    async def delete_copy(self, image: str) -> None:
        """Delete a copy; does nothing when there is none."""
        ...

    async def needed(self) -> frozenset[str]:
        """Return the copies that are a backing file of any disk on this node, managed or not."""
        ...

    async def disk(self, pool: str, volume: str) -> DiskFacts | None:
        """Return the state of a volume; None when it does not exist."""
        ...

    async def create_overlay(self, disk: ImageDisk) -> None:
        """Create a disk as an overlay of the node's copy."""
        ...

    async def overlay_base_image(self, disk: ImageDisk) -> bool:
        """Create a disk as an overlay of its Ceph pool's copy; False if that is not possible.

        ``copy_into`` then uploads that copy, and creates the disk.
        """
        ...

    async def copy_into(self, disk: ImageDisk) -> None:
        """Create a disk with an image's full content, and replace an unfinished one.

        Takes time in proportion to the content, and continues when the caller is cancelled.
        """
        ...

    async def clear(self, pool: str, volume: str) -> None:
        """Delete the temporary files of an interrupted ``copy_into``, once the volume is
        deleted.
        """
        ...

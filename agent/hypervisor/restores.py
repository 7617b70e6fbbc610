"""Defines the port that makes disks from what a vault offers, and copies disks that no guest uses.

The data goes from the vault through a relay to a QEMU of this node, which writes the disk. Both
drivers pass ``tests/contract/disks/test_disk_restores.py``. All methods raise
HypervisorUnavailable, and HypervisorError with libvirt's message.
"""

from __future__ import annotations

import hashlib
from typing import Protocol

from msgspec import Struct

from agent.hypervisor.disks import OnProgress
from agent.hypervisor.pool_space import PoolSpace
from shared.parts.attachments import PoolFile


class Export(Struct, frozen=True):
    """A disk that can be read by NBD from a unix socket of this node, under a name."""

    socket: str
    name: str


class DiskRestores(Protocol):
    async def copy(
        self,
        source: Export | PoolFile,
        file: PoolFile,
        size_gib: int,
        on_progress: OnProgress,
        mib_per_s: int = 0,
        key: str = "",
    ) -> None:
        """Make a volume with the content of an export, or of a disk that no guest uses.

        The volume is complete and on disk once this returns, and has the checkpoints of a disk.
        Cancelling the caller ends the copy, and leaves a partial volume. ``mib_per_s``: 0 for no
        limit. The volume is encrypted with ``key``, or else like the disk.
        """
        ...

    async def create_overlay(
        self, source: Export, file: PoolFile, size_gib: int, key: str = ""
    ) -> None:
        """Make a volume that reads from the export what nobody has written to it."""
        ...

    async def end_leftover(self, file: PoolFile) -> None:
        """End the copy into a volume that an agent has left when it died."""
        ...

    @property
    def space(self) -> PoolSpace: ...

    async def free_bytes(self, pool: str) -> int: ...


def short_name(file: PoolFile) -> str:
    """Return a name for a volume that is short enough for the path of a unix socket."""
    return hashlib.sha256(f"{file.pool}/{file.name}".encode()).hexdigest()[:16]

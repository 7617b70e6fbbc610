"""Copies a whole disk into a new volume, and gives up before that fills the pool."""

from __future__ import annotations

import asyncio

from agent.hypervisor.disks import OnProgress
from agent.hypervisor.image_pool import RESERVE_BYTES, SPACE_CHECK_PERIOD_S
from agent.hypervisor.restores import DiskRestores, Export
from shared.errors import HypervisorError
from shared.parts.attachments import PoolFile
from shared.text.units import GIB

# A merge takes space for a while and frees it in the end, so it may take more than a copy.
MERGE_FREE_BYTES = RESERVE_BYTES // 2
MERGE_SPACE_PERIOD_S = 0.4


async def copy_disk(
    restores: DiskRestores,
    source: Export | PoolFile,
    file: PoolFile,
    size_gib: int,
    on_progress: OnProgress,
    mib_per_s: int = 0,
    *,
    keep_free: bool = True,
) -> None:
    """Make a volume with the content of an export or a disk. Raises HypervisorError.

    A failed or cancelled copy leaves a partial volume.
    """
    await check_capacity(restores, file.pool, keep_free=keep_free)
    copying = asyncio.ensure_future(restores.copy(source, file, size_gib, on_progress, mib_per_s))
    try:
        while not copying.done():
            await asyncio.wait({copying}, timeout=SPACE_CHECK_PERIOD_S)
            if not copying.done():
                await check_capacity(restores, file.pool, keep_free=keep_free)
        copying.result()
    finally:
        copying.cancel()
        await asyncio.wait({copying})


async def check_capacity(restores: DiskRestores, pool: str, *, keep_free: bool = True) -> None:
    """Raise HypervisorError if a copy must not take more space: a full pool pauses guests.

    Without ``keep_free`` the pool's own limit is ignored, for copies that a VM needs to start.
    """
    free_bytes = await restores.free_bytes(pool)
    reserve_bytes = restores.reserve_bytes(pool) if keep_free else RESERVE_BYTES
    if free_bytes < reserve_bytes:
        raise HypervisorError(
            f"pool {pool!r} has {free_bytes / GIB:.1f} GiB free, and "
            f"{round(reserve_bytes / GIB, 1):g} GiB must stay free for guests: free some space "
            "there, or choose another pool"
        )


async def watch_merge_space(restores: DiskRestores, pool: str) -> None:
    """Raise HypervisorError before a merge fills its pool."""
    while True:
        await asyncio.sleep(MERGE_SPACE_PERIOD_S)
        await check_merge_space(restores, pool)


async def check_merge_space(restores: DiskRestores, pool: str) -> None:
    if (free_bytes := await restores.free_bytes(pool)) < MERGE_FREE_BYTES:
        raise HypervisorError(
            f"pool {pool!r} has {free_bytes / GIB:.1f} GiB free, too little for a merge: free "
            "some space there"
        )

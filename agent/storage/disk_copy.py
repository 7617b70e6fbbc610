"""Copies a whole disk into a new volume, and gives up before that fills the pool."""

from __future__ import annotations

import asyncio
from functools import partial

from agent.hypervisor.disks import OnProgress
from agent.hypervisor.image_pool import RESERVE_BYTES, SPACE_CHECK_PERIOD_S
from agent.hypervisor.port import Hypervisor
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
    key: str = "",
) -> None:
    """Make a volume with the content of an export or a disk. Raises HypervisorError.

    A failed or cancelled copy leaves a partial volume.
    """
    await prepare_capacity(restores, file.pool, size_gib, keep_free=keep_free)
    copying = asyncio.ensure_future(
        restores.copy(source, file, size_gib, on_progress, mib_per_s, key)
    )
    try:
        while not copying.done():
            await asyncio.wait({copying}, timeout=SPACE_CHECK_PERIOD_S)
            if not copying.done():
                await check_capacity(restores, file.pool, keep_free=keep_free)
        copying.result()
    finally:
        copying.cancel()
        await asyncio.wait({copying})


async def prepare_capacity(
    restores: DiskRestores, pool: str, size_gib: int = 0, *, keep_free: bool = True
) -> None:
    """Have deleted VMs purged for a copy of at most ``size_gib``, and check the space."""
    reserve_bytes = restores.space.reserve_bytes(pool) if keep_free else RESERVE_BYTES
    measure = partial(restores.free_bytes, pool)
    await restores.space.make_space(pool, reserve_bytes, measure, size_gib * GIB)
    await check_capacity(restores, pool, keep_free=keep_free)


async def make_spare_space(
    hypervisor: Hypervisor, pool: str, size_bytes: int, may_take_bytes: int = 0
) -> None:
    """Have deleted VMs purged until a directory pool has ``size_bytes`` above its reserve."""
    space = hypervisor.pools.space
    reserve_bytes = space.reserve_bytes(pool)

    async def measure() -> int:
        return await hypervisor.memory.spare_bytes(pool) + reserve_bytes

    await space.make_space(pool, reserve_bytes + size_bytes, measure, may_take_bytes)


async def check_capacity(restores: DiskRestores, pool: str, *, keep_free: bool = True) -> None:
    """Raise HypervisorError if a copy must not take more space: a full pool pauses guests.

    Without ``keep_free`` the pool's own limit is ignored, for copies that a VM needs to start.
    """
    free_bytes = await restores.free_bytes(pool)
    reserve_bytes = restores.space.reserve_bytes(pool) if keep_free else RESERVE_BYTES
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

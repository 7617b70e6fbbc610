"""Deletes files of pools, except those that another domain or an overlay may still need."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Collection

from agent.hypervisor.port import (
    Caution,
    deletion_order,
)
from agent.libvirt.storage.file_claims import Use
from agent.libvirt.storage.file_users import FileUsers
from shared.parts.attachments import PoolFile

log = logging.getLogger("agent.libvirt.driver")

# The weakest evidence of a use that prevents a deletion.
_BLOCKING_USE = {
    Caution.KNOWN: Use.CERTAIN,
    Caution.POSSIBLE: Use.LIKELY,
    Caution.ALL_POOLS: Use.OPEN,
}


async def delete_unused(
    users: FileUsers,
    delete_volume: Callable[[str, str], Awaitable[None]],
    files: Collection[PoolFile],
    caution: Caution,
    vm_id: str,
) -> tuple[str, ...]:
    """Delete the unused ones of ``files``; return a message for each file that is retained."""
    retained = []
    # In a fixed order, one file at a time, each checked right before its deletion.
    left = deletion_order(files)
    while left:
        keep_reasons = await users.find(left, vm_id, all_pools=caution is Caution.ALL_POOLS)
        file = left.pop(0)
        keep_reason = keep_reasons.get(file)
        if keep_reason is None or keep_reason.use < _BLOCKING_USE[caution]:
            await delete_volume(file.pool, file.name)
            continue
        retained.append(f"volume {file.name!r} in pool {file.pool!r} is kept: {keep_reason.reason}")
        log.warning("%s", retained[-1])
    return tuple(retained)

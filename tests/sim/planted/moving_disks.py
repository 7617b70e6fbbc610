"""Planted bugs of disks that move."""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Any
from unittest.mock import patch

from agent.hypervisor.port import Caution
from agent.storage.disk_moves import DiskMoves
from shared.messages.protocol import Desired


def old_file_is_deleted_too_early() -> AbstractContextManager[Any]:
    """The old files go as soon as the record names the copies, before the guest has switched."""
    switch = DiskMoves.switch

    async def early(moves: DiskMoves, desired: Desired, *, runs: bool) -> None:
        if desired.disks.move is not None and desired.disks.move.switching:
            old, vm_id = desired.disks.discarded, desired.vm_id
            await moves._hypervisor.delete_unused(old, Caution.KNOWN, vm_id=vm_id)
        await switch(moves, desired, runs=runs)

    return patch.object(DiskMoves, "switch", early)

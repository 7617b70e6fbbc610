"""Refuses to delete a stopped VM whose standby copies are all that is left of a disk."""

from __future__ import annotations

from controlplane.commands.standby_series import ONLY_DATA, deletion_refused
from controlplane.ports.stored_disks import list_files, missing_file, unseen_files
from controlplane.services.context import Context
from shared.model import Vm


async def check_disks_remain(context: Context, vm: Vm) -> None:
    """Raise StateConflict if its node lacks a disk, or cannot tell."""
    for pool, names in unseen_files(vm, context.state.standby_series_of(vm.id)).items():
        found = await list_files(context.ask, context.new_id("query"), vm.status.node or "", pool)
        if why := missing_file(names, pool, found):
            raise deletion_refused(vm, f"{why}, {ONLY_DATA}")

"""Refuses to delete a stopped VM whose standby copies are all that is left of a disk."""

from __future__ import annotations

from controlplane.commands.standby_series import ONLY_DATA, deletion_refused
from controlplane.ports.stored_disks import missing_file, unseen_files
from controlplane.services.context import Context
from shared.model import Vm


async def check_disks_remain(context: Context, vm: Vm) -> None:
    """Raise StateConflict if its node lacks a disk, or cannot tell."""
    files = unseen_files(vm, context.state.standby_series_of(vm.id))
    if why := await missing_file(context.ask, context.new_id, vm, files):
        raise deletion_refused(vm, f"{why}, {ONLY_DATA}")

"""Refuses to delete a stopped VM whose standby copies are all that is left of a disk."""

from __future__ import annotations

import logging

from controlplane.commands.standby_series import ONLY_DATA, deletion_refused
from controlplane.ports.stored_disks import missing_file, unseen_files
from controlplane.services.context import Context
from shared.errors import NovacronError
from shared.model import Vm

log = logging.getLogger(__name__)


async def check_disks_remain(context: Context, vm: Vm) -> None:
    """Raise StateConflict if its node lacks a disk. A node that cannot tell prevents nothing."""
    files = unseen_files(vm, context.state.standby_series_of(vm.id))
    try:
        why = await missing_file(context.ask, context.new_id, vm, files)
    except NovacronError as error:
        log.info("the disks of %s cannot be checked before its deletion: %s", vm.id, error)
        return
    if why:
        raise deletion_refused(vm, f"{why}, {ONLY_DATA}")

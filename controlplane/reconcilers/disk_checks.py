"""Tells a loop whether it may delete a VM's standby copies, because the VM still has its disks."""

from __future__ import annotations

import logging
from datetime import datetime, timedelta

from controlplane.ports.stored_disks import missing_file, unseen_files
from controlplane.reconcilers.term_parts import TermParts
from shared.model import Vm

log = logging.getLogger(__name__)

# A check of a stopped VM's disks lists whole pools.
CHECK_AGAIN = timedelta(seconds=30)


class DiskChecks:
    def __init__(self, term: TermParts) -> None:
        self._term = term
        # By VM: the earliest time at which its node is asked for its disks again.
        self._checked: dict[str, datetime] = {}

    async def copies_may_go(self, vm_id: str) -> bool:
        """Return whether a VM has no copies, its guest has its disks open, or its node has them."""
        term = self._term
        vm, now = term.state.find(Vm, vm_id), term.clock.now()
        if vm is None or not (files := unseen_files(vm, term.state.standby_series_of(vm_id))):
            return True
        if self._checked.get(vm_id, now) > now:
            return False
        self._checked = {key: until for key, until in self._checked.items() if until > now}
        self._checked[vm_id] = now + CHECK_AGAIN
        if why := await missing_file(term.sessions.ask, term.ids.new, vm, files):
            log.info("the standby copies of %s are kept: %s", vm_id, why)
        return not why

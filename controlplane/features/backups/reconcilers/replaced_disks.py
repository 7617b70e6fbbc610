"""Deletes the disks that a restore has replaced, once a deleted VM's would be purged."""

from __future__ import annotations

import logging
from datetime import datetime, timedelta

from controlplane.commands.transaction import Author
from controlplane.features.backups.commands.restore_over import ForgetReplacedDisks
from controlplane.reconcilers.term_parts import TermParts
from shared.errors import AutomationOnHold, NovacronError, StateConflict
from shared.model import AttemptState, ObservedPower, Vm

log = logging.getLogger("controlplane.reconcilers.backup.replaced_disks")

# A guest that has not run this long on the restored disks may not boot from them.
RUN_MIN = timedelta(minutes=10)


class ForgetReplaced:
    name = "replaced disks"
    # A scan of 50,000 VMs takes some milliseconds.
    period_s = 30.0

    def __init__(self, term: TermParts) -> None:
        self._term = term

    async def reconcile(self) -> None:
        now, cluster = self._term.clock.now(), self._term.state.cluster()
        if cluster is None:
            return
        retention = timedelta(seconds=cluster.deleted_vms.keep_s)
        due = [
            ForgetReplacedDisks(vm_id=vm.id, snapshot_id=snapshot, by=Author("leader"))
            for vm in (stored.record for stored in self._term.state.vms.values())
            if vm.disks.snapshots and (snapshot := unneeded(vm, now, retention))
        ]
        for command in due:
            try:
                await self._term.applier.submit(command)
            except AutomationOnHold:
                continue
            except StateConflict as conflict:
                log.info(
                    "%s: deletion of its replaced disks is postponed: %s", command.vm_id, conflict
                )
            except NovacronError as error:
                if error.retryable:
                    raise
                log.warning(
                    "%s: deletion of its replaced disks is postponed: %s", command.vm_id, error
                )


def unneeded(vm: Vm, now: datetime, retention: timedelta) -> str:
    """Return the snapshot of replaced disks that a VM no longer needs; empty if there is none."""
    attempt = vm.status.attempt
    if attempt is None or attempt.state is not AttemptState.RUNNING:
        return ""
    if vm.status.power_seen is not ObservedPower.RUNNING or now - attempt.permitted_at < RUN_MIN:
        return ""
    replaced = (snapshot for snapshot in vm.disks.snapshots if snapshot.replaced)
    until = min(attempt.permitted_at, now - retention)
    return next((snapshot.id for snapshot in replaced if snapshot.created_at <= until), "")

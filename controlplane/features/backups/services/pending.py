"""Lists the backups and replaced disks that will be deleted, for the review of a restore."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime

from controlplane.features.backups.retention import surplus
from controlplane.services.context import Context
from controlplane.services.issue import counted, minute
from controlplane.services.schemas.restore_review import PendingAction, pending, pending_for_cluster
from shared.records.backups import BackupPlan, BackupSeries, BackupTarget


def pending_actions(context: Context, now: datetime) -> Iterator[PendingAction]:
    state = context.state
    if any(stored.record.control_plane_at for stored in state.all_of(BackupTarget)):
        action = "resume the pruning of its backups from before the restore, also of newer ones"
        yield pending_for_cluster(action, "extract those that you may still need")
    plans = {stored.record.id: stored.record for stored in state.all_of(BackupPlan)}
    for series in [stored.record for stored in state.all_of(BackupSeries)]:
        ids, target = surplus(series, plans, now), state.find(BackupTarget, series.target)
        if not ids or target is None:
            continue
        pruned = [backup for backup in series.backups if backup.id in ids]
        names = sorted({plans[backup.plan].name for backup in pruned if backup.plan in plans})
        yield PendingAction(
            vm=series.vm,
            vm_name=series.vm_name,
            tenant=series.tenant,
            action=(
                f"delete {counted(len(pruned), 'backup')} in {target.name}, "
                f"up to {minute(max(backup.at for backup in pruned))}"
            ),
            by=f"backup plan {', '.join(names)}" if names else "leader",
            remedy=f"keep more: novacron backup plan set {names[0]}" if names else "",
        )
    for vm in [stored.record for stored in state.vms.values() if stored.record.disks.snapshots]:
        for snapshot in vm.disks.snapshots:
            if snapshot.replaced:
                action = f"delete the disks that a restore has replaced (snapshot {snapshot.name})"
                yield pending(vm, action, "leader", "revert to that snapshot, or clone it")

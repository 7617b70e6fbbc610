"""Returns the time of every VM's last good backup in one response, for lists of VMs."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from controlplane.services.context import Context, Permission, Principal
from controlplane.services.scope import needs
from shared.derived.backup_coverage import newest_good
from shared.derived.vm_properties import is_deleted
from shared.records.backups import BackupSeries


class LastBackups(Struct, frozen=True, kw_only=True):
    """``vms`` maps each VM's id to the time of its newest backup in any target, or to null.

    Backups that are incomplete or failed verification do not count.
    """

    vms: dict[str, datetime | None]


@needs(Permission.VMS_READ)
async def get_last_backups(context: Context, principal: Principal) -> LastBackups:
    """Return the last good backup of each of the caller's VMs. Raises Forbidden."""
    vms = [stored.record for stored in context.state.vms.values() if not stored.record.cloud]
    all_series = [stored.record for stored in context.state.all_of(BackupSeries)]

    def collect() -> LastBackups:
        newest: dict[str, datetime] = {}
        for series in all_series:
            if backup := newest_good(series):
                newest[series.vm] = max(backup.at, newest.get(series.vm, backup.at))
        visible = (vm for vm in vms if principal.scope.shows(vm.tenant) and not is_deleted(vm))
        return LastBackups(vms={vm.id: newest.get(vm.id) for vm in visible})

    return await context.offload(collect)

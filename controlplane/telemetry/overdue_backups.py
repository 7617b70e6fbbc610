"""Counts the VMs that lack the backups which their plans require, and finds unusual backups."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from datetime import datetime, timedelta

from controlplane.state.cluster_state import ClusterState
from shared.derived.backup_coverage import covers, is_overdue, open_outliers
from shared.records.backups import BackupPlan, BackupSeries, BackupTarget, series_id
from shared.text.units import MIB

# Plans count in hours.
PERIOD = timedelta(minutes=1)
# VMs checked before yielding to the event loop: a few milliseconds.
VMS_AT_ONCE, SERIES_AT_ONCE = 2000, 500
# Two daily uploads may fail.
COPY_LIMIT = timedelta(hours=50)


class BackupWatch:
    """Periodically checks all VMs for overdue backups."""

    def __init__(self, state: ClusterState) -> None:
        self._state = state
        self._at: datetime | None = None
        self._rows: Mapping[tuple[str, ...], float] = {}
        # As of the last ``measure``: the MiB that each first open outlier has added.
        self.unusual: Mapping[tuple[str, ...], float] = {}
        self._copies_at: datetime | None = None
        self._copies: Mapping[tuple[str, ...], float] = {}

    def measure_copies(self, now: datetime) -> Mapping[tuple[str, ...], float]:
        """Return by target with a copy how many backups have waited too long for the bucket."""
        if self._copies_at is not None and self._copies_at <= now < self._copies_at + PERIOD:
            return self._copies
        targets = [stored.record for stored in self._state.all_of(BackupTarget)]
        late: dict[tuple[str, ...], float] = {(it.name,): 0.0 for it in targets if it.copy}
        due = now - COPY_LIMIT
        names = {it.id: it.name for it in targets if it.copy and it.copy.since <= due}
        for stored in self._state.all_of(BackupSeries) if names else ():
            if name := names.get(stored.record.target):
                late[name,] += sum(not it.off_site and it.at <= due for it in stored.record.backups)
        self._copies_at, self._copies = now, late
        return late

    async def measure(self, now: datetime) -> Mapping[tuple[str, ...], float]:
        """Return by plan how many VMs have had no good backup for too long, in some target."""
        if self._at is not None and self._at <= now < self._at + PERIOD:
            return self._rows
        plans = [stored.record for stored in self._state.all_of(BackupPlan)]
        plans = [plan for plan in plans if not plan.paused]
        overdue: dict[tuple[str, ...], float] = {(plan.name,): 0.0 for plan in plans}
        for position, stored in enumerate(list(self._state.vms.values()) if plans else (), start=1):
            vm = stored.record
            for plan in plans:
                if covers(plan, vm) and any(
                    is_overdue(plan, vm, self._series(vm.id, target), now)
                    for target in plan.targets
                ):
                    overdue[plan.name,] += 1
            if position % VMS_AT_ONCE == 0:
                await asyncio.sleep(0)
        self._at, self._rows, self.unusual = now, overdue, await self._unusual(now)
        return overdue

    async def _unusual(self, now: datetime) -> dict[tuple[str, ...], float]:
        rows: dict[tuple[str, ...], float] = {}
        for position, stored in enumerate(list(self._state.all_of(BackupSeries)), start=1):
            for first in open_outliers(stored.record.backups, now)[:1]:
                assert first.judgement is not None, "an outlier has a verdict"
                read, usual = first.read_bytes // MIB, first.judgement.usual_kept_bytes // MIB
                labels = (stored.record.vm_name, first.id, str(read), str(usual))
                rows[labels] = first.kept_bytes // MIB
            if position % SERIES_AT_ONCE == 0:
                await asyncio.sleep(0)
        return rows

    def _series(self, vm_id: str, target_id: str) -> BackupSeries | None:
        return self._state.find(BackupSeries, series_id(vm_id, target_id))

"""Decides which VMs a backup plan is for, and whether they have what it requires. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime, timedelta

from msgspec.structs import replace

from shared.derived.vm_properties import has_migrated, is_deleted, is_watched, may_have_run
from shared.model import Vm
from shared.records.backups import Backup, BackupPlan, BackupSeries, Verdict

# Two clocks that are right differ by less.
_AHEAD_MAX = timedelta(minutes=5)


def is_postdated(at: datetime, now: datetime) -> bool:
    """Return whether a time is from a clock that was ahead, so that it says nothing about age."""
    return at > now + _AHEAD_MAX


def covers(plan: BackupPlan, vm: Vm) -> bool:
    """Return whether a plan backs up a VM while it is not paused.

    No plan is for a VM that NovaCron only watches, or one at a cloud: other tools keep those.
    """
    return (
        not is_deleted(vm)
        and not is_watched(vm)
        and vm.cloud is None
        and not vm.temporary
        and not (has_migrated(vm) or vm.moved)
        and plan.labels.items() <= vm.labels.items()
        and (not plan.tenants or vm.tenant in plan.tenants)
    )


def is_bad(backup: Backup) -> bool:
    """Return whether a check has spoken against a backup."""
    return backup.verification is not None and bool(backup.verification.problem)


def is_suspect(backup: Backup) -> bool:
    """Return whether a bad backup may be good: earlier releases called each failed check so."""
    return is_bad(backup) and backup.verification is not None and not backup.verification.damaged


def is_outlier(backup: Backup) -> bool:
    """Return whether a backup is unusual, and nobody has accepted it."""
    found = backup.judgement
    return found is not None and found.verdict is Verdict.UNUSUAL and not found.accepted


def open_outliers(backups: Sequence[Backup], now: datetime) -> list[Backup]:
    """Return the outliers whose hold lasts, oldest first.

    One wrong clock ends no hold: its time must be over both by ``now`` and by the date that the
    vault has given a later backup.
    """
    outliers = list(filter(is_outlier, backups))
    if not outliers:
        return []
    latest = max((backup.at for backup in backups if backup.at <= now), default=None)
    return [
        outlier
        for outlier in outliers
        if (until := outlier.judgement and outlier.judgement.until)
        and (not latest or latest < until)
    ]


def newest_good(series: BackupSeries | None) -> Backup | None:
    """Return the newest backup that has all disks, and that no check has found bad."""
    backups = () if series is None else reversed(series.backups)
    return next(
        (backup for backup in backups if not (is_bad(backup) or backup.missing_disks)), None
    )


def is_overdue(plan: BackupPlan, vm: Vm, series: BackupSeries | None, now: datetime) -> bool:
    """Return whether a VM has had no good backup in a target of a plan for too long.

    A new VM or plan has as much time for its first one. One that has never run has no data.
    """
    if not vm.spec.disks or not may_have_run(vm):
        return False
    if series is not None and series.backups and is_postdated(series.backups[-1].at, now):
        dated = (backup for backup in series.backups if not is_postdated(backup.at, now))
        series = replace(series, backups=tuple(dated))
    newest = newest_good(series)
    since = max(vm.created_at, plan.created_at) if newest is None else newest.at
    return now - since > timedelta(hours=plan.alarm_h)

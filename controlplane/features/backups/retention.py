"""Decides which backups a plan no longer keeps. Pure."""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping
from datetime import datetime
from typing import Any

from controlplane.features.backups.anomaly import held_backups
from shared.derived.backup_coverage import is_bad, is_postdated
from shared.derived.backup_schedule import zone_of
from shared.records.backups import Backup, BackupPlan, BackupSeries, Keep

_Period = Callable[[datetime], Any]


def surplus(
    series: BackupSeries,
    plans: Mapping[str, BackupPlan],
    now: datetime,
    absent: Collection[str] = (),
) -> tuple[str, ...]:
    """Return the backups of a series that can go, oldest first.

    Each plan decides about its own. Those that somebody has asked for stay, as do those of a plan
    that was deleted or is paused, and the one that the next backup goes on from. A copy of many
    moments is of no other use than that. A backup that lacks disks displaces no complete one,
    and one that is dated after ``now`` no earlier one. What an unusual backup holds stays.
    Those that are ``absent`` from the target displace none, and are not returned.
    """
    if series.expired:
        return tuple(backup.id for backup in series.backups)
    of_plan: dict[tuple[str, bool], list[Backup]] = defaultdict(list)
    for backup in series.backups:
        if backup.id not in absent:
            of_plan[backup.plan, is_postdated(backup.at, now)].append(backup)
    retained = {series.base, *absent, *held_backups(series.backups, now)}
    for (plan_id, _), backups in of_plan.items():
        plan = plans.get(plan_id)
        if plan is None or plan.paused:
            retained |= {each.id for each in backups if not each.many_moments}
        else:
            retained |= retained_backups(backups, plan.keep, plan.schedule.timezone)
            complete = [each for each in backups if not each.missing_disks]
            if len(complete) < len(backups):
                retained |= retained_backups(complete, plan.keep, plan.schedule.timezone)
    return tuple(each.id for each in series.backups if each.id not in retained)


def retained_backups(backups: Collection[Backup], keep: Keep, timezone: str) -> set[str]:
    """Return the backups that a plan keeps: the last ones, and the last of so many days, weeks and
    months that have a good one.

    A bad backup takes the place of no good one, and none takes its place: it may be all that is
    left of its month, and a later backup often repairs it. It stays for as long as a good one
    would.
    """
    newest_first = sorted(backups, key=lambda each: (each.at, each.id), reverse=True)
    good = [each for each in newest_first if not is_bad(each)]
    bad = [each for each in newest_first if is_bad(each)]
    if not good:
        return {each.id for each in backups}
    retained = {each.id for each in newest_first if each.at >= good[0].at}
    zone = zone_of(timezone)
    periods: tuple[tuple[int, _Period], ...] = (
        (keep.last, lambda at: at),
        (keep.daily, lambda at: at.date()),
        (keep.weekly, lambda at: at.isocalendar()[:2]),
        (keep.monthly, lambda at: (at.year, at.month)),
    )
    for count, period in periods:
        with_good = sorted({period(each.at.astimezone(zone)) for each in good})
        for alike in (good, bad):
            last: dict[Any, str] = {}
            for each in alike:
                last.setdefault(period(each.at.astimezone(zone)), each.id)
            retained |= {
                backup
                for when, backup in last.items()
                if len(with_good) - bisect_right(with_good, when) < count
            }
    return retained

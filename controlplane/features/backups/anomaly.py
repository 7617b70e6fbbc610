"""Compares each backup with the earlier ones of its VM in the same target. Pure.

Encryption rewrites much of a disk with data that neither compresses nor deduplicates. The limits
are from the experiment in ``tests/vault/test_unusual_backups.py``.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime, timedelta
from statistics import median

from msgspec.structs import replace

from shared.derived.backup_coverage import is_bad, is_outlier, open_outliers
from shared.records.backups import Backup, BackupMode, BackupSeries, Increment, Judgement, Verdict
from shared.text.units import MIB

HISTORY_MIN, HISTORY_MAX = 5, 21
# An outlier reads and adds so many times the median, and adds at least ADDED_MIN_BYTES.
READ_FACTOR, ADDED_FACTOR = 3, 5
ADDED_MIN_BYTES = 32 * MIB
# Its density, the part of what was read that the target keeps, is above the VM's median, and above
# that of a database with random keys (up to 0.69).
DENSITY_RISE, DENSITY_MIN = 0.1, 0.75
# Files that are encrypted in place share chunks with intact ones: a third gives only 0.61, against
# 0.53 for a package upgrade. But they are spread over more than half of the VM's data.
SPREAD_DENSITY_MIN = 0.57
INCOMPRESSIBLE = 0.8
# A longer gap allows more changes, but a VM that was off for months has made none.
GAP_FACTOR_MAX = 4.0
HOLD = timedelta(days=30)
# Outliers must not fill the series: with so many holds, a new one only extends the newest.
HOLDS_MAX = 50


def judged(series: BackupSeries, now: datetime | None = None) -> BackupSeries:
    """Return a series with a verdict for each backup that had none.

    ``now`` is given with a new backup, whose hold is then not shortened by a slow vault clock.
    """
    backups, history, full_bytes = list(series.backups), series.history, series.full_bytes
    for position, backup in enumerate(backups):
        if backup.judgement is not None:
            continue
        earlier = backups[:position]
        gap_s = (backup.at - earlier[-1].at).total_seconds() if earlier else 0
        increment = Increment(backup.read_bytes, backup.kept_bytes, max(0, int(gap_s)))
        is_known = any(set(backup.disks) <= set(other.disks) for other in earlier)
        if _is_increment(backup) or is_known:
            found = judge(increment, history, full_bytes, is_full=not _is_increment(backup))
        else:
            found = _not_judged("it is the first backup of a disk")
        if found.verdict is Verdict.UNUSUAL:
            since = max(backup.at, now) if now and backup.id == series.base else backup.at
            found = replace(found, holds=_to_hold(earlier, backup.at), until=since + HOLD)
        elif _is_increment(backup) or (is_known and not _is_increment(earlier[-1])):
            # Several full reads in a row are the VM's habit, as with a disk without bitmaps.
            history = _with(history, backup, increment.gap_s)
        if backup.mode is BackupMode.FULL:
            full_bytes = backup.read_bytes
        backups[position] = replace(backup, judgement=found)
    return replace(series, backups=tuple(backups), history=history, full_bytes=full_bytes)


def judge(
    new: Increment, history: Sequence[Increment], full_bytes: int, *, is_full: bool = False
) -> Judgement:
    """Return the verdict on a backup, with the medians that it was compared with.

    If it has read a disk in full, nobody knows how much had changed, and so how well that
    compresses. What it has added then decides alone.
    """
    if len(history) < HISTORY_MIN:
        return _not_judged(f"fewer than {HISTORY_MIN} comparable earlier backups")
    density = median(
        [past.kept_bytes / past.read_bytes for past in history if past.read_bytes] or [0]
    )
    if density >= INCOMPRESSIBLE:
        return _not_judged("the VM's data does not compress")
    gaps = new.gap_s / max(1, median(past.gap_s for past in history))
    scale = min(max(1.0, gaps), GAP_FACTOR_MAX)
    read = int(scale * median(past.read_bytes for past in history))
    kept = int(scale * median(past.kept_bytes for past in history))
    least = SPREAD_DENSITY_MIN if 2 * new.read_bytes > full_bytes else DENSITY_MIN
    is_large = new.kept_bytes >= max(ADDED_FACTOR * kept, ADDED_MIN_BYTES)
    may_be_encrypted = is_full or (
        new.read_bytes >= READ_FACTOR * read
        and new.kept_bytes >= max(least, density + DENSITY_RISE) * new.read_bytes
    )
    verdict = Verdict.UNUSUAL if is_large and may_be_encrypted else Verdict.USUAL
    return Judgement(verdict=verdict, usual_read_bytes=read, usual_kept_bytes=kept)


def accepted(series: BackupSeries, outlier: Backup) -> BackupSeries:
    """Return a series in which an outlier holds nothing, and is part of the history."""
    assert outlier.judgement is not None, "an outlier has a verdict"
    after = replace(outlier, judgement=replace(outlier.judgement, accepted=True))
    gap_s = int(median([past.gap_s for past in series.history] or [0]))
    return replace(
        series,
        backups=tuple(after if backup.id == outlier.id else backup for backup in series.backups),
        history=_with(series.history, outlier, gap_s),
    )


def held_backups(backups: Sequence[Backup], now: datetime) -> dict[str, Backup]:
    """Return the ids of the backups that must not be deleted, each with its last outlier.

    The first outlier stays too, and the last one of each hold, which carries it. Others may be
    pruned.
    """
    outliers = open_outliers(backups, now)
    held = {name: outlier for outlier in outliers for name in _holds(outlier)}
    return {
        outlier.id: outlier for outlier in (*outliers[:1], *outliers[-1:], *held.values())
    } | held


def unheld_ids(backups: Sequence[Backup], now: datetime) -> list[str]:
    """Return the ids of the backups that count towards BACKUPS_MAX, oldest first."""
    held = held_backups(backups, now)
    return [backup.id for backup in backups if backup.id not in held]


def _to_hold(earlier: Sequence[Backup], at: datetime) -> tuple[str, ...]:
    """Return the oldest hold, and the last backup before an outlier that may be good."""
    holds = [_holds(outlier) for outlier in open_outliers(earlier, at)] or [()]
    others = [backup for backup in earlier if not is_outlier(backup)]
    good = [backup for backup in others if not (is_bad(backup) or backup.missing_disks)]
    last = [backup.id for backup in (good or others)[-1:]]
    if len(set(last).union(*holds)) > HOLDS_MAX:
        return holds[-1]
    return tuple(dict.fromkeys((*holds[-1][:1], *last)))


def _with(history: Sequence[Increment], backup: Backup, gap_s: int) -> tuple[Increment, ...]:
    """A full read counts as none: beside whole disks, no incremental backup would look large."""
    read_bytes = backup.read_bytes if _is_increment(backup) else 0
    return (*history, Increment(read_bytes, backup.kept_bytes, gap_s))[-HISTORY_MAX:]


def _is_increment(backup: Backup) -> bool:
    return backup.mode is BackupMode.INCREMENTAL and not backup.why_full


def _holds(outlier: Backup) -> tuple[str, ...]:
    return () if outlier.judgement is None else outlier.judgement.holds


def _not_judged(reason: str) -> Judgement:
    return Judgement(verdict=Verdict.NOT_JUDGED, reason=reason)

"""Tests the times at which backup plans are due, also when clocks change, and what they keep."""

from __future__ import annotations

import zoneinfo
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from msgspec.structs import replace

from controlplane.features.backups.retention import retained_backups, surplus
from shared.derived.backup_schedule import begins_after, last_due, next_due
from shared.parts.schedules import Schedule, Weekday, known_zone
from shared.records.backups import Backup, BackupMode, BackupPlan, BackupSeries, Keep, Verification

BERLIN = "Europe/Berlin"


def utc(text: str) -> datetime:
    return datetime.fromisoformat(text).replace(tzinfo=UTC)


@pytest.mark.parametrize(
    ("schedule", "now", "last", "following"),
    [
        (Schedule(), "2026-06-10 00:59", "2026-06-09 01:00", "2026-06-10 01:00"),
        (Schedule(), "2026-06-10 01:00", "2026-06-10 01:00", "2026-06-11 01:00"),
        # Summer time in Berlin is two hours ahead.
        (Schedule(timezone=BERLIN), "2026-06-10 12:00", "2026-06-09 23:00", "2026-06-10 23:00"),
        (
            Schedule(at=("06:00", "18:00"), days=(Weekday.MONDAY,)),
            "2026-06-10 12:00",
            "2026-06-08 18:00",
            "2026-06-15 06:00",
        ),
        # On 2026-03-29 there is no 02:30 in Berlin: it comes at 03:30, which is 01:30 UTC.
        (
            Schedule(at=("02:30",), timezone=BERLIN),
            "2026-03-29 12:00",
            "2026-03-29 01:30",
            "2026-03-30 00:30",
        ),
        # On 2026-10-25 it comes twice, at 00:30 and 01:30 UTC: the first one counts.
        (
            Schedule(at=("02:30",), timezone=BERLIN),
            "2026-10-25 12:00",
            "2026-10-25 00:30",
            "2026-10-26 01:30",
        ),
        # A zone that this machine does not know.
        (
            Schedule(timezone="Mars/Base"),
            "2026-06-10 12:00",
            "2026-06-10 01:00",
            "2026-06-11 01:00",
        ),
    ],
)
def test_times_are_those_of_the_plans_zone(
    schedule: Schedule, now: str, last: str, following: str
) -> None:
    assert last_due(schedule, utc(now)) == utc(last)
    assert next_due(schedule, utc(now)) == utc(following)


@pytest.mark.parametrize("zone", ["Asia/Calcutta", "Europe/Kiev", "US/Eastern"])
def test_zones_that_debian_lacks_are_known(zone: str, tmp_path: Path) -> None:
    """Browsers give such names. The machine has none at all here."""
    zoneinfo.reset_tzpath([tmp_path])
    zoneinfo.ZoneInfo.clear_cache()
    try:
        assert known_zone(zone) is not None
    finally:
        zoneinfo.reset_tzpath()


def test_many_vms_do_not_begin_at_once() -> None:
    schedule = Schedule(window_min=60)
    assert begins_after(schedule, "vm-1", 1) <= timedelta(minutes=1)
    starts = sorted(begins_after(schedule, f"vm-{number}", 1000) for number in range(1000))
    assert starts[-1] <= timedelta(minutes=30)
    # No minute has many more than its share of 33.
    busiest = max(
        sum(timedelta(minutes=m) <= at < timedelta(minutes=m + 1) for at in starts)
        for m in range(30)
    )
    assert busiest < 70


def backup(at: str, plan: str = "plan-1", problem: str = "") -> Backup:
    checked = Verification(at=utc(at), problem=problem) if problem else None
    return Backup(
        id=f"backup-{at}", at=utc(at), mode=BackupMode.FULL, plan=plan, verification=checked
    )


def kept(backups: list[Backup], timezone: str = "UTC", **keep: int) -> list[str]:
    rule = Keep(**{"last": 0, "daily": 0, "weekly": 0, "monthly": 0, **keep})
    return sorted(
        each.removeprefix("backup-") for each in retained_backups(backups, rule, timezone)
    )


def test_retention_keeps_the_last_backup_of_each_period() -> None:
    backups = [
        backup(f"2026-{month:02}-{day:02} {hour:02}:00")
        for month in (4, 5)
        for day in (1, 9, 30)
        for hour in (1, 13)
    ]
    assert kept(backups, last=1) == ["2026-05-30 13:00"]
    assert kept(backups, last=3) == ["2026-05-09 13:00", "2026-05-30 01:00", "2026-05-30 13:00"]
    assert kept(backups, daily=2) == ["2026-05-09 13:00", "2026-05-30 13:00"]
    assert kept(backups, monthly=5) == ["2026-04-30 13:00", "2026-05-30 13:00"]
    # 30 April and 1 May are in one week.
    assert kept(backups, weekly=3) == ["2026-05-01 13:00", "2026-05-09 13:00", "2026-05-30 13:00"]


def test_retention_counts_days_in_the_time_zone_of_the_plan() -> None:
    """22:30 UTC is half an hour after midnight in Berlin."""
    backups = [backup("2026-06-10 20:00"), backup("2026-06-10 22:30")]
    assert kept(backups, daily=2) == ["2026-06-10 22:30"]
    assert len(kept(backups, BERLIN, daily=2)) == 2


def test_retention_does_not_count_a_bad_backup_as_a_kept_one() -> None:
    old, bad, good = (
        backup("2026-06-01 01:00"),
        backup("2026-06-02 01:00", problem="a chunk is damaged"),
        backup("2026-06-03 01:00"),
    )
    assert kept([old, bad], last=1) == ["2026-06-01 01:00", "2026-06-02 01:00"]
    assert kept([old, good], last=2) == ["2026-06-01 01:00", "2026-06-03 01:00"]
    assert kept([bad], last=1) == ["2026-06-02 01:00"]


def test_a_bad_backup_stays_as_long_as_a_good_one_would() -> None:
    """A later backup often repairs it, and it may be all that is left of its month."""
    bad = backup("2026-03-15 01:00", problem="a chunk is damaged")
    april, may = backup("2026-04-30 01:00"), backup("2026-05-31 01:00")
    night = backup("2026-05-31 00:00", problem="a chunk is damaged")
    assert "2026-03-15 01:00" in kept([bad, april, may], monthly=3)
    assert "2026-03-15 01:00" not in kept([bad, april, may], monthly=2)
    assert "2026-05-31 00:00" in kept([april, night, may], daily=1)
    # The newest of several bad ones of a day does.
    earlier = backup("2026-05-30 23:00", problem="a chunk is damaged")
    assert kept([earlier, night, may], monthly=1) == ["2026-05-31 00:00", "2026-05-31 01:00"]


def test_only_a_plans_own_backups_expire() -> None:
    by_plan = [backup(f"2026-06-0{day} 01:00") for day in (1, 2, 3)]
    by_hand = backup("2026-05-01 01:00", plan="")
    of_lost_plan = backup("2026-05-02 01:00", plan="plan-0")
    plan = BackupPlan(
        id="plan-1",
        name="nightly",
        created_at=utc("2026-01-01"),
        targets=("t",),
        keep=Keep(last=1, daily=0, weekly=0, monthly=0),
    )
    series = BackupSeries(
        id="vm-1.t",
        vm="vm-1",
        vm_name="web",
        target="t",
        backups=(by_hand, of_lost_plan, *by_plan),
        base=by_plan[1].id,
    )
    assert surplus(series, {plan.id: plan}, datetime(2100, 1, 1, tzinfo=UTC)) == (by_plan[0].id,)
    assert (
        surplus(series, {plan.id: replace(plan, paused=True)}, datetime(2100, 1, 1, tzinfo=UTC))
        == ()
    )

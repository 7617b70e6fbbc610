"""Tests the times of schedules, also on the days on which the clocks change."""

from datetime import UTC, datetime, timedelta
from itertools import islice, pairwise

import pytest

from controlplane.features.schedules.commands.times import last_time, next_times
from shared.parts.schedules import Weekday
from tests.worlds.features.schedules import schedule

BERLIN = "Europe/Berlin"


def coming(since, count, **fields):
    times = next_times(schedule(**fields), datetime.fromisoformat(since).replace(tzinfo=UTC))
    return [f"{due.action} {due.at:%d %H:%M}" for due in islice(times, count)]


def test_local_times_follow_daylight_saving():
    times = coming("2027-03-27", 4, start="07:00", shutdown="19:00", timezone=BERLIN)
    assert times == ["start 27 06:00", "shutdown 27 18:00", "start 28 05:00", "shutdown 28 17:00"]


def test_skipped_time_comes_at_the_change_and_does_not_pass_the_opposite_one():
    night = schedule(start="03:00", shutdown="02:30", timezone=BERLIN)
    change = datetime(2027, 3, 28, 1, tzinfo=UTC)
    assert [due.at for due in islice(next_times(night, change - timedelta(hours=1)), 2)] == [
        change,
        change,
    ]
    assert last_time(night, change + timedelta(hours=1)).action == "start"


def test_repeated_time_comes_once():
    times = coming("2027-10-30 12:00", 2, shutdown="02:30", timezone=BERLIN)
    assert times == ["shutdown 31 00:30", "shutdown 01 01:30"]


@pytest.mark.parametrize("day", ["2027-03-27", "2027-10-30"])
def test_snapshots_stay_hourly_and_daily_when_the_clocks_change(day):
    since = datetime.fromisoformat(day).replace(tzinfo=UTC)
    hourly, daily = (schedule(every_s=s, timezone=BERLIN) for s in (3600, 86400))
    hours = [due.at for due in islice(next_times(hourly, since), 72)]
    assert {later - earlier for earlier, later in pairwise(hours)} == {timedelta(hours=1)}
    days = [due.at.date() for due in islice(next_times(daily, since), 4)]
    assert len(set(days)) == 4


def test_night_belongs_to_the_day_of_its_start():
    times = coming("2027-01-01", 3, start="22:00", shutdown="06:00", days=(Weekday.FRIDAY,))
    assert times == ["start 01 22:00", "shutdown 02 06:00", "start 08 22:00"]


def test_excepted_days_have_no_times():
    holidays = {"start": "07:00", "shutdown": "19:00", "except_dates": ("2026-12-24..2027-01-01",)}
    assert coming("2026-12-23 12:00", 2, **holidays) == ["shutdown 23 19:00", "start 02 07:00"]
    last = last_time(schedule(**holidays), datetime(2027, 1, 1, 12, tzinfo=UTC))
    assert last.at == datetime(2026, 12, 23, 19, tzinfo=UTC)


def test_unknown_time_zone_has_no_times_instead_of_wrong_ones():
    assert coming("2027-01-01", 1, shutdown="19:00", timezone="Mars/Olympus") == []

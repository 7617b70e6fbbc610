"""The verdict on a backup, and what an unusual one holds against retention."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.commands.upgrade import REVIEW_LEVEL
from controlplane.features.backups.anomaly import HOLDS_MAX, accepted, held_backups, judge, judged
from controlplane.features.backups.commands.backup_targets import IndexBackups
from controlplane.features.backups.retention import surplus
from controlplane.telemetry.overdue_backups import BackupWatch
from shared.errors import StateConflict
from shared.messages.vault import FoundSeries
from shared.records.backups import (
    BACKUPS_MAX,
    Backup,
    BackupMode,
    BackupPlan,
    BackupSeries,
    Increment,
    Keep,
    Verdict,
    Verification,
)
from shared.text.units import MIB
from tests.worlds.api.world import BORN
from tests.worlds.core.archived import TARGET
from tests.worlds.features.api_restores import V1, Cell
from tests.worlds.features.backup_saga_world import OTHER_TARGET, BackupWorld

USUAL, UNUSUAL, NOT_JUDGED = Verdict.USUAL, Verdict.UNUSUAL, Verdict.NOT_JUDGED
KEEP_ONE = Keep(last=1, daily=0, weekly=0, monthly=0)
PLANS = {"p": BackupPlan(id="p", name="p", created_at=BORN, targets=("t",), keep=KEEP_ONE)}
KINDS: dict[str, dict[str, Any]] = {
    ".": {},
    "X": {"read_bytes": 3000 * MIB, "kept_bytes": 2400 * MIB},
    "F": {"read_bytes": 3000 * MIB, "kept_bytes": 2400 * MIB, "mode": BackupMode.FULL},
    "f": {"read_bytes": 3000 * MIB, "mode": BackupMode.FULL},
    "P": {"read_bytes": 3000 * MIB, "kept_bytes": 200 * MIB, "why_full": "data: it has no bitmap"},
    "N": {"kept_bytes": 2400 * MIB, "why_full": "data: it is new", "disks": ("data",)},
    "b": {"verification": Verification(at=BORN, problem="damaged")},
    "m": {"missing_disks": ("vdx",)},
}


def step(read_mib: int, kept_mib: int, days: float = 1) -> Increment:
    return Increment(read_mib * MIB, kept_mib * MIB, int(days * 86400))


def day(number: float) -> datetime:
    return BORN + timedelta(days=number)


def backup(number: int, kind: str, at: datetime | None = None) -> Backup:
    made = Backup(id=f"backup-{number:03}", at=at or day(number), mode=BackupMode.INCREMENTAL)
    return replace(
        made, plan="p", **{"read_bytes": 100 * MIB, "kept_bytes": 20 * MIB} | KINDS[kind]
    )


def added(series: BackupSeries, new: Backup, now: datetime) -> BackupSeries:
    """Return a series after a backup and the pruning that follows it."""
    series = judged(replace(series, backups=(*series.backups, new), base=new.id), now)
    gone = surplus(series, PLANS, now)
    return replace(series, backups=tuple(entry for entry in series.backups if entry.id not in gone))


def after(days: str) -> BackupSeries:
    """Return a series after one backup a day, each a letter of ``KINDS``."""
    series = BackupSeries(id="vm.t", vm="vm", vm_name="web", target="t")
    for number, kind in enumerate(days):
        series = added(series, backup(number, kind), day(number))
    return series


def numbers(series: BackupSeries) -> list[int]:
    return [int(entry.id[-3:]) for entry in series.backups]


QUIET = [step(100, 20)] * 5


@pytest.mark.parametrize(
    ("history", "new", "verdict"),
    [
        (QUIET, step(3000, 2400), UNUSUAL),
        (QUIET, step(3000, 600), USUAL),  # compresses
        ([step(12, 3)] * 5, step(311, 189), UNUSUAL),  # measured: a third encrypted in place
        ([step(12, 3)] * 5, step(200, 103), USUAL),  # measured: an upgrade of libraries
        ([step(12, 3)] * 5, step(88, 58), USUAL),  # measured: a database load
        ([step(12, 3)] * 5, step(120, 104), UNUSUAL),  # measured: random bytes
        ([step(100, 65)] * 5, step(3000, 2100), USUAL),  # compresses as badly as ever
        ([step(100, 65)] * 5, step(3000, 2700), UNUSUAL),
        (QUIET, step(200, 200), USUAL),  # reads little
        ([step(100, 50)] * 5, step(300, 240), USUAL),  # adds little
        (QUIET[:4], step(3000, 2400), NOT_JUDGED),
        ([step(100, 95)] * 5, step(3000, 2900), NOT_JUDGED),
        ([*QUIET, step(9000, 9000), step(9000, 9000)], step(3000, 2400), UNUSUAL),
        ([step(0, 0)] * 5, step(20, 20), USUAL),
        ([step(0, 0)] * 5, step(0, 0), USUAL),
        ([step(0, 0, 0)] * 5, step(3000, 2400), UNUSUAL),
        (QUIET, step(600, 500), UNUSUAL),
        (QUIET, step(600, 500, days=3), USUAL),
        (QUIET, step(200, 200, days=0.01), USUAL),
        (QUIET, step(3000, 2400, days=300), UNUSUAL),
    ],
)
def test_verdict(history: list[Increment], new: Increment, verdict: Verdict) -> None:
    found = judge(new, history, full_bytes=355 * MIB)
    assert (found.verdict, bool(found.reason)) == (verdict, verdict is NOT_JUDGED)


@pytest.mark.parametrize(
    ("days", "left"),
    [
        ("F.....X", [5, 6]),
        ("F....X", [5]),  # little history
        ("F.....f", [6]),
        ("F.....F.", [5, 6, 7]),  # encrypted just before a full backup
        ("F.....P", [5, 6]),
        ("F....F", [5]),
        ("F....." + "f" * 7 + "X", [12, 13]),
        ("FfffffF", [5, 6]),  # a VM whose backups are all full
        ("F.....N", [6]),
        ("F....." + "X" * 3 + ".", [5, 6, 8, 9]),
        ("F.....X..X.", [5, 6, 8, 9, 10]),
        ("F.....Xf..", [5, 6, 9]),  # after a restore over the VM
        ("F.....bmX", [5, 8]),
        ("F.....X" + "." * 29, [5, 6, 35]),
        ("F.....X" + "." * 30, [36]),
        ("F....." + "X" * 60, [5, 64, 65]),
    ],
)
def test_what_a_plan_that_keeps_one_backup_leaves(days: str, left: list[int]) -> None:
    assert numbers(after(days)) == left


@pytest.mark.parametrize(("days", "count"), [("F.....f.", 6), ("F.....ff", 6), ("Ffffff", 5)])
def test_only_repeated_full_backups_join_the_history(days: str, count: int) -> None:
    assert len(after(days).history) == count


def test_endless_outliers_hold_the_first_good_backup_and_few_others() -> None:
    series = after("F....." + "X." * 40)
    assert numbers(series)[0] == 5
    assert numbers(series)[1:] == list(range(55, 86)), "those of the last 30 days"


def test_a_hold_after_false_alarms_lasts_its_30_days() -> None:
    days = "F....." + "X." * 6
    assert 13 in numbers(after(days + "." * 26))
    assert 13 not in numbers(after(days + "." * 27))


def test_the_limit_of_holds_drops_none() -> None:
    series = after("F.....")
    for number, kind in enumerate("X." * (HOLDS_MAX + 10), start=6):
        series = added(series, backup(number, kind, day(6 + number / 24)), day(6 + number / 24))
    assert set(range(5, 5 + 2 * HOLDS_MAX, 2)) <= set(numbers(series))
    assert len(series.backups) <= 2 * HOLDS_MAX + 3


@pytest.mark.virtual_clock
async def test_held_backups_do_not_count_towards_the_limit() -> None:
    world = BackupWorld()
    await world.back_up()
    held = after("F.....X").backups
    usual = tuple(backup(7 + n, ".", day(7)) for n in range(BACKUPS_MAX))
    world.put(replace(world.series(), backups=held + usual))
    with pytest.raises(StateConflict, match="the maximum"):
        world.commit(world.request())
    world.put(replace(world.series(), backups=held + usual[1:]))
    world.commit(world.request())


def test_hold_lasts_until_each_outlier_is_accepted_and_only_they_join_the_history() -> None:
    series = after("F.....XX")
    assert {past.kept_bytes for past in series.history} == {20 * MIB}
    assert series.full_bytes == 3000 * MIB
    good, first, second = series.backups
    series = accepted(series, first)
    assert surplus(series, PLANS, day(8)) == (first.id,)
    series = accepted(series, second)
    assert surplus(series, PLANS, day(8)) == (good.id, first.id)
    assert series.history[-1].kept_bytes == second.kept_bytes


@pytest.mark.parametrize(("vault_day", "leader_day"), [(7, 900), (900, 7), (7, -900)])
def test_one_wrong_clock_ends_no_hold(vault_day: int, leader_day: int) -> None:
    series = added(after("F.....X"), backup(7, ".", day(vault_day)), day(leader_day))
    assert "backup-005" in held_backups(series.backups, day(leader_day))


@pytest.mark.parametrize(("vault_day", "leader_day"), [(6, -900), (-900, 6)])
def test_one_slow_clock_shortens_no_hold(vault_day: int, leader_day: int) -> None:
    series = added(after("F....."), backup(6, "X", day(vault_day)), day(leader_day))
    assert numbers(added(series, backup(7, "."), day(7))) == [5, 6, 7]


def adopt(cell: Cell, backups: list[Backup]) -> BackupSeries:
    found = FoundSeries(vm="vm-9", vm_name="old", tenant="default", backups=tuple(backups))
    cell.apply(IndexBackups(target_id=TARGET.id, series=(found,), as_of=day(99)))
    series = cell.state.find(BackupSeries, f"vm-9.{TARGET.id}")
    assert series is not None
    return series


async def test_adopted_target_keeps_a_held_backup_beyond_the_limit_of_the_index() -> None:
    cell = Cell()
    await cell.fill()
    kinds = enumerate("F.....X" + "." * (BACKUPS_MAX + 2))
    series = adopt(cell, [backup(n, kind, day((n - 500) / 24)) for n, kind in kinds])
    assert (numbers(series)[:3], len(series.backups)) == ([5, 6, 9], BACKUPS_MAX + 2)


async def test_held_backups_raise_the_alert_and_are_not_deleted_until_accepted() -> None:
    cell = Cell()
    await cell.fill()
    adopt(cell, [backup(n, kind, day(n - 7)) for n, kind in enumerate("F.....X")])
    watch, good, outlier = BackupWatch(cell.state), f"{V1}/backups/backup-005", "backup-006"
    await watch.measure(day(0))
    assert watch.unusual == {("old", outlier, "3000", "20"): 2400}
    assert (await cell.get(good))["held_by"] == outlier
    async with cell.client() as client:
        for path in (good, f"{V1}/backups/{outlier}"):
            refused = await client.delete(path)
            assert refused.status_code == 409
            assert f"backup accept {outlier}" in refused.text
    assert outlier in (await cell.post(f"{good}/actions/accept", status=409))["detail"]

    for _ in range(2):
        seen = await cell.post(f"{V1}/backups/{outlier}/actions/accept", status=200)
        assert (seen["judgement"]["accepted"], seen["held_by"]) == (True, None)
    assert (await cell.get(good))["held_by"] is None
    await watch.measure(day(1))
    assert watch.unusual == {}
    events = (await cell.get(f"{V1}/events"))["items"]
    kinds = sorted(event["kind"] for event in events if event["kind"].startswith("backup."))
    assert kinds == ["backup.accepted", "backup.unusual"]


async def test_nothing_is_judged_or_accepted_until_the_upgrade_is_finalized() -> None:
    cell = Cell()
    await cell.fill()
    cluster = cell.state.cluster()
    assert cluster is not None
    cell.state.put(replace(cluster, schema_level=REVIEW_LEVEL - 1), cell.state.revision)
    backups = [backup(n, kind, day(n - 7)) for n, kind in enumerate("F.....X")]
    series = adopt(cell, backups)
    assert (list(series.backups), series.history) == (backups, ())
    refused = await cell.post(f"{V1}/backups/backup-006/actions/accept", status=409)
    assert refused["code"] == "upgrade_unfinished"

    cell.state.put(cluster, cell.state.revision)
    assert "backup-005" in held_backups(adopt(cell, backups).backups, day(0))


@pytest.mark.virtual_clock
async def test_each_target_has_its_own_history() -> None:
    world = BackupWorld()
    for target in (TARGET.id, TARGET.id, OTHER_TARGET):
        await world.back_up(target)
    assert (len(world.series().history), world.series(OTHER_TARGET).history) == (1, ())
    assert all(entry.judgement for entry in world.series().backups)

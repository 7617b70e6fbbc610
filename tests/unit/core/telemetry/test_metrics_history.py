"""Tests the usage history of 30 days: its points, its files, and what goes wrong with them."""

from __future__ import annotations

import asyncio
import errno
import logging
from collections.abc import Iterable
from datetime import timedelta
from pathlib import Path

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from controlplane.telemetry.metrics_history import FREE_BYTES_MIN, MINUTES
from controlplane.telemetry.point_files import Piece, PointFolder, PointMemory
from controlplane.telemetry.points import (
    FIGURES,
    MINUTE_S,
    PEAKS,
    POINT_BYTES,
    Points,
    combined,
    decode,
    encode,
    joined,
    of_rates,
)
from controlplane.telemetry.windows import PERIOD_S
from shared.messages.samples import Sample
from tests.worlds.core.metrics_history import CPU, NOON, VM, Recorded

CPU_PEAK = PEAKS.index("cpu_percent")


class FullDisk(PointMemory):
    def __init__(self) -> None:
        super().__init__()
        self.free = FREE_BYTES_MIN
        self.is_broken = False

    def write(self, object_id: str, pieces: Iterable[Piece]) -> None:
        if self.is_broken:
            raise OSError(errno.EIO, "Input/output error")
        super().write(object_id, pieces)

    def free_bytes(self) -> int:
        return self.free


figures = st.floats(0, 1e15, allow_subnormal=False)


@given(st.lists(st.tuples(*[figures] * len(FIGURES)), min_size=1, max_size=20))
def test_points_survive_their_encoding(rows: list[tuple[float, ...]]) -> None:
    dates = 1.8e9 + PERIOD_S * np.arange(len(rows))
    points = combined(of_rates(dates, np.array(rows), PERIOD_S), 1)

    found = decode(encode(points, 1), 1)

    assert found.minutes.tolist() == points.minutes.tolist()
    assert found.covered_s.tolist() == points.covered_s.tolist()
    np.testing.assert_allclose(found.means, points.means, rtol=0.008, atol=1e-30)
    np.testing.assert_allclose(found.peaks, points.peaks, rtol=0.008, atol=1e-30)
    assert (found.peaks >= found.means[:, [FIGURES.index(name) for name in PEAKS]] * 0.999999).all()


def test_parts_count_by_the_time_that_they_cover() -> None:
    """A VM that moved after 45 minutes was busy for three quarters of the hour."""
    busy, idle = np.full((540, len(FIGURES)), 100.0), np.zeros((180, len(FIGURES)))
    start = 3600.0 * 500_000
    here = of_rates(start + PERIOD_S * np.arange(540), busy, PERIOD_S)
    there = of_rates(start + PERIOD_S * np.arange(540, 720), idle, PERIOD_S)
    sent = decode(encode(combined(here, 60), 60), 60)

    both = combined(joined((combined(there, 60), sent)), 60)

    assert both.means[:, CPU].tolist() == [75.0]
    assert both.peaks[:, CPU_PEAK].tolist() == [100.0]


async def test_minutes_outlive_the_process_and_gaps_stay(tmp_path: Path) -> None:
    files = PointFolder(tmp_path / "metrics")
    first = Recorded(files)
    await first.record(20, 50)
    first.run(1, 50)
    again = Recorded(files, first.clock.at + timedelta(minutes=9))
    again.run(2, 10)

    found = await again.cpu(NOON, 1)

    # The 21st minute was only in the memory of the process that ended.
    minutes = [f"01 12:{minute:02}" for minute in (*range(20), 30, 31)]
    assert list(found) == minutes
    assert set(found.values()) == {50.0, 10.0}
    assert await again.cpu(NOON, 15) == {"01 12:00": 50.0, "01 12:15": 50.0, "01 12:30": 10.0}


async def test_a_stop_writes_what_is_only_in_memory() -> None:
    files = PointMemory()
    one = Recorded(files)
    running = asyncio.create_task(one.history.run(lambda _: True))
    await asyncio.sleep(0.05)
    one.run(3, 50)
    running.cancel()
    await asyncio.wait({running})

    assert running.cancelled()
    assert list(await Recorded(files, one.clock.at).cpu(NOON, 1)) == [
        "01 12:00",
        "01 12:01",
        "01 12:02",
    ]


async def test_a_month_of_one_object_fits_into_its_file(tmp_path: Path) -> None:
    files = PointFolder(tmp_path / "metrics")
    one = Recorded(files)
    await one.record(60, 80)
    await one.history.combine(lambda _: True)
    for _ in range(2):
        one.clock.at += timedelta(hours=23)
        await one.record(60, 20)
        await one.history.combine(lambda _: True)

    month = NOON - timedelta(days=27)
    assert await one.cpu(month, 60) == {"01 12:00": 80.0, "02 12:00": 20.0, "03 12:00": 20.0}
    # The minutes of the first day have been replaced, and its quarters of an hour are there.
    assert list(await one.cpu(NOON, 1))[:5] == [
        *(f"01 12:{minute:02}" for minute in (0, 15, 30, 45)),
        "02 12:00",
    ]
    one.clock.at += timedelta(days=28, hours=12)
    assert await one.cpu(month, 60) == {"02 12:00": 20.0, "03 12:00": 20.0}
    assert (tmp_path / "metrics" / VM).stat().st_size <= 250_000


async def test_files_of_deleted_objects_go(tmp_path: Path) -> None:
    files = PointFolder(tmp_path)
    (tmp_path / "lost+found").mkdir()
    one = Recorded(files)
    await one.record(4, 50)
    await one.history.combine(lambda _: True)
    assert files.objects() == [VM]

    await one.history.combine(lambda _: False)

    assert files.objects() == []


async def test_a_full_disk_stops_only_the_history(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    files = FullDisk()
    one = Recorded(files)
    files.free -= 1
    await one.record(20, 50)
    assert files.objects() == []
    # The last minutes are in memory in any case.
    assert len(await one.cpu(NOON, 1)) == 9
    assert [record.levelname for record in caplog.records] == ["WARNING"]
    assert "less than 1 GiB is free" in caplog.text
    files.free += 1
    await one.record(4, 50)
    assert files.objects() == [VM]
    assert "recorded again" in caplog.text
    files.is_broken = True
    await one.record(8, 50)
    assert caplog.text.count("Input/output error") == 1


async def test_a_clock_that_was_wrong_leaves_no_points() -> None:
    one = Recorded(PointMemory())
    await one.record(20, 50)
    one.clock.at += timedelta(days=400)
    await one.record(8, 99)
    one.clock.at = NOON + timedelta(minutes=20)
    await one.record(20, 50)

    found = await one.cpu(NOON, 1)

    assert set(found.values()) == {50.0}
    assert len(found) >= 38


async def test_broken_usage_file_does_not_stop_the_history_of_other_objects(tmp_path: Path) -> None:
    files = PointFolder(tmp_path)
    one = Recorded(files)
    (tmp_path / VM).mkdir()
    other = f"vm-{1:026}"
    for second in range(0, 60, 5):
        at = NOON.timestamp() + second
        one.windows.add(Sample(object=VM, at=at))
        one.windows.add(Sample(object=other, at=at))
    one.clock.at += timedelta(minutes=1)

    await one.history.record()
    await one.history.combine(lambda _: True)

    assert len(files.read(other)) > MINUTES.places * POINT_BYTES
    assert len(await one.history.points(VM, NOON.timestamp(), 1)) == 1


@pytest.mark.parametrize("year_s", [-3e7, 3e7, 4e14])
async def test_a_node_with_a_wrong_clock_leaves_no_points(year_s: float) -> None:
    files = PointMemory()
    one = Recorded(files)
    for second in range(0, 300, 5):
        one.windows.add(Sample(object=VM, at=NOON.timestamp() + year_s + second))

    await one.history.record()

    assert files.objects() == []
    assert await one.cpu(NOON - timedelta(days=30), 60) == {}


async def test_damage_costs_points_and_not_the_file() -> None:
    files = PointMemory()
    one = Recorded(files)
    await one.record(20, 50)
    first = int(NOON.timestamp()) // MINUTE_S % MINUTES.places
    files.write(VM, [(first * POINT_BYTES, b"\xff" * (2 * POINT_BYTES - 1))])

    found = await Recorded(files, one.clock.at).cpu(NOON, 1)

    assert list(found) == [f"01 12:{minute:02}" for minute in range(2, 20)]
    files.write(VM, [(0, b"\xff" * 300_000)])
    assert await Recorded(files, one.clock.at).cpu(NOON, 1) == {}


def test_no_points_combine_to_none() -> None:
    none = decode(b"", 1)

    assert len(combined(none, 15)) == 0
    assert isinstance(none, Points)
    assert encode(none, 1) == b""

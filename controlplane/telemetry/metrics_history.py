"""Keeps the usage of nodes and VMs for 30 days, as far as agents send it to this replica.

Each object has a file of two rings, as in RRDtool: a point a minute for a day, and one every 15
minutes for 30 days. A point's place follows from its date, so writing one again changes nothing.
Every four minutes the last minutes of an object are written from its window in memory. Every six
hours the minutes of its last day are combined into quarters of an hour, and a VM's 30 days are
condensed for recommendations, in memory.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable, Sequence
from itertools import pairwise
from typing import TypeVar

import numpy as np
from msgspec import Struct

from controlplane.telemetry.point_files import Piece, PointFiles
from controlplane.telemetry.points import (
    MINUTE_S,
    NO_POINTS,
    POINT_BYTES,
    Points,
    breaks,
    combined,
    decode,
    encode,
    joined,
    newest,
    of_rates,
)
from controlplane.telemetry.vm_days import day_rows
from controlplane.telemetry.windows import COLUMNS, WindowCopy, Windows
from shared.errors import Unavailable
from shared.runtime.clock import Clock
from shared.runtime.executor import Offload
from shared.text.units import GIB

log = logging.getLogger(__name__)

Item = TypeVar("Item")
# Returns the vCPUs of a VM; 0 for any other object.
VcpusOf = Callable[[str], int]

# A window holds ten minutes. An object that appears at the begin of a pass is reached at the end of
# the next one.
PASS_S = 240.0
PASSES_PER_COMBINATION = 90
# What other files on this disk need more than graphs do.
FREE_BYTES_MIN = GIB
# Objects for which the thread, and with it Python's lock, is busy without a break: 10 ms, and
# 60 ms to condense them.
AT_ONCE = 50
# Between such parts when a replica starts: other programs need the disk, too.
PAUSE_S = 0.05
# systemd gives a replica 30 s to stop.
LAST_PASS_LIMIT_S = 5.0


class Ring(Struct, frozen=True):
    """A part of a file: ``places`` for points of ``period_min`` minutes each."""

    offset: int
    places: int
    period_min: int

    def read(self, data: bytes, first: int, last: int) -> Points:
        """Return the points that begin from ``first`` to ``last``."""
        end = self.offset + self.places * POINT_BYTES
        return decode(data[self.offset : end], self.period_min, first, last)

    def pieces(self, points: Points) -> list[Piece]:
        """Return what to write for combined points, and where."""
        data = encode(points, self.period_min)
        places = points.minutes // self.period_min % self.places
        return [
            (self.offset + int(places[start]) * POINT_BYTES, data[start * POINT_BYTES :][:length])
            for start, end in pairwise((0, *breaks(places, 1).tolist(), len(places)))
            if (length := (end - start) * POINT_BYTES)
        ]


# Half an hour more than a day: only whole quarters of an hour are read, and a day has to be left.
MINUTES = Ring(0, 24 * 60 + 30, 1)
QUARTERS = Ring(MINUTES.places * POINT_BYTES, 30 * 24 * 4, 15)
RETENTION_MIN = QUARTERS.places * QUARTERS.period_min


class MetricsHistory:
    def __init__(self, windows: Windows, files: PointFiles, offload: Offload, clock: Clock) -> None:
        self._windows = windows
        self._files = files
        self._offload = offload
        self._clock = clock
        self._is_failing = False
        # Of each VM that has a file here.
        self._day_rows: dict[str, bytes] = {}
        self._has_read_all = False

    async def run(self, exists: Callable[[str], bool], vcpus_of: VcpusOf = lambda _: 0) -> None:
        """Record until cancelled, and then write what is only in memory.

        ``exists`` returns whether there still is such an object; files of others are deleted.
        """
        try:
            # Comes first: after a long stop, new minutes would replace those of the last day.
            await self.combine(exists, vcpus_of)
            while True:
                async with asyncio.TaskGroup() as tasks:
                    tasks.create_task(
                        self.combine(exists, vcpus_of, PASSES_PER_COMBINATION * PASS_S)
                    )
                    for _ in range(PASSES_PER_COMBINATION):
                        await self.record(PASS_S)
        except asyncio.CancelledError:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(LAST_PASS_LIMIT_S):
                    await self.record()
            raise

    async def record(self, pass_s: float = 0.0) -> None:
        """Write the last minutes of all objects, spread over the given time."""
        objects = self._windows.objects()
        if not objects:
            await asyncio.sleep(pass_s)
        faults: list[str] = []
        for start in range(0, len(objects), AT_ONCE):
            part = objects[start : start + AT_ONCE]
            copies = [(each, self._windows.copied(each)) for each in part]
            faults += await self._try(self._write, copies)
            await asyncio.sleep(pass_s * len(part) / len(objects))
        self._log_faults(faults)

    async def combine(
        self, exists: Callable[[str], bool], vcpus_of: VcpusOf = lambda _: 0, pass_s: float = 0.0
    ) -> None:
        """Combine minutes into quarters of an hour, and delete the files of deleted objects.

        The work is spread over the given time.
        """
        objects: list[str] = []
        faults = await self._try(
            lambda files: objects.extend(files.objects()), [self._files], needs_space=False
        )
        for start in range(0, len(objects), AT_ONCE):
            part = objects[start : start + AT_ONCE]
            existing = [each for each in part if exists(each)]
            gone = [each for each in part if each not in existing]
            faults += await self._try(self._files.remove, gone, needs_space=False)
            faults += await self._try(self._combine, existing)
            vms = [(each, vcpus) for each in existing if (vcpus := vcpus_of(each))]
            faults += await self._try(self._condense, vms, needs_space=False)
            for each in gone:
                self._day_rows.pop(each, None)
            await asyncio.sleep(max(PAUSE_S, pass_s * len(part) / len(objects)))
        self._has_read_all = True
        self._log_faults(faults)

    def day_rows(self, vm_ids: Sequence[str]) -> dict[str, bytes]:
        """Return the rows of those VMs that have figures here, as of the last ``combine``.

        Raises Unavailable before the first one has ended.
        """
        if not self._has_read_all:
            raise Unavailable("this replica is still reading its usage history")
        return {vm_id: rows for vm_id in vm_ids if (rows := self._day_rows.get(vm_id))}

    async def points(self, object_id: str, since: float, period_min: int) -> Points:
        """Return an object's points since a time, up to its last sample, in order of time."""
        copy, now_min = self._windows.copied(object_id), self._now_min()
        first = max(int(since // MINUTE_S), now_min - RETENTION_MIN) // period_min * period_min

        def read() -> Points:
            recent = _minutes(copy, now_min)
            stored = _stored(self._content(object_id), first, now_min)
            older = stored.where(~np.isin(stored.minutes, recent.minutes))
            found = joined((older, recent))
            return combined(found.where(found.minutes >= first), period_min)

        return await self._offload(read)

    def _now_min(self) -> int:
        return int(self._clock.now().timestamp() // MINUTE_S)

    async def _try(
        self, action: Callable[[Item], None], items: Sequence[Item], *, needs_space: bool = True
    ) -> list[str]:
        """Work on the files of some objects; return what went wrong with any of them."""

        def apply_to_all() -> list[str]:
            faults: list[str] = []
            for item in items:
                try:
                    action(item)
                except OSError as error:
                    faults.append(str(error))
            return faults

        def with_space() -> list[str]:
            try:
                free = self._files.free_bytes()
            except OSError as error:
                return [str(error)]
            if free < FREE_BYTES_MIN:
                return ["less than 1 GiB is free on the disk of data_dir"]
            return apply_to_all()

        return await self._offload(with_space if needs_space else apply_to_all)

    def _log_faults(self, faults: Sequence[str]) -> None:
        """Log the first fault of a pass, and when there are none any more."""
        if faults and not self._is_failing:
            log.warning("not all usage of nodes and VMs is recorded: %s", faults[0])
        elif self._is_failing and not faults:
            log.info("the usage of all nodes and VMs is recorded again")
        self._is_failing = bool(faults)

    def _write(self, copied: tuple[str, WindowCopy | None]) -> None:
        object_id, copy = copied
        if pieces := MINUTES.pieces(_minutes(copy, self._now_min())):
            self._files.write(object_id, pieces)

    def _combine(self, object_id: str) -> None:
        data, now_min = self._files.read(object_id, QUARTERS.offset), self._now_min()
        day = MINUTES.read(data, _last_day(data, now_min), now_min)
        if pieces := QUARTERS.pieces(combined(day, QUARTERS.period_min)):
            self._files.write(object_id, pieces)

    def _condense(self, vm: tuple[str, int]) -> None:
        vm_id, vcpus = vm
        data, now_min = self._files.read(vm_id), self._now_min()
        self._day_rows[vm_id] = day_rows(
            QUARTERS.read(data, now_min - RETENTION_MIN, now_min), vcpus
        )

    def _content(self, object_id: str) -> bytes:
        try:
            return self._files.read(object_id)
        except OSError as error:
            log.warning("the usage history of %s cannot be read: %s", object_id, error)
            return b""


def _minutes(copy: WindowCopy | None, now_min: int) -> Points:
    """Return an object's minutes in memory, without the one whose first samples are gone.

    Dates after ``now_min`` come later, or are from a node whose clock is wrong.
    """
    if copy is None:
        return NO_POINTS
    rates = np.frombuffer(copy.figures, dtype=np.float32).reshape(-1, COLUMNS)
    points = of_rates(np.frombuffer(copy.dates), rates.astype(np.float64), copy.period_s)
    first = max(int(points.minutes[0]) + copy.is_full, now_min - MINUTES.places)
    wanted = (points.minutes >= first) & (points.minutes <= now_min)
    return combined(points.where(wanted), MINUTES.period_min)


def _last_day(data: bytes, now_min: int) -> int:
    """Return the begin of a file's last day, from which on it has all minutes.

    That is a whole quarter of an hour. Later dates than ``now_min`` are from a wrong clock.
    """
    last = newest(data[: QUARTERS.offset], MINUTES.period_min, now_min)
    oldest = (now_min if last is None else last) + 1 - MINUTES.places
    return -(-oldest // QUARTERS.period_min) * QUARTERS.period_min


def _stored(data: bytes, first: int, now_min: int) -> Points:
    """Return the points in a file: the minutes of its last day, and quarters of an hour before."""
    day = _last_day(data, now_min)
    return joined(
        (
            QUARTERS.read(data, first, day - QUARTERS.period_min),
            MINUTES.read(data, max(first, day), now_min),
        )
    )

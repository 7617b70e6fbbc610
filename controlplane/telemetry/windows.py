"""Keeps ten minutes of usage of every node and VM, as rates computed from agents' counters.

The data is in memory only and is lost with the process; results carry ``as_of``, the sampling
agent's date. The module never waits, never logs and reads no clock. It trusts no sample: late,
duplicate and non-numeric ones are left out and counted.

Invariants: no rate is negative; an object's points are in order of time; an object takes about 10
kB (measured: 120 points of 12 single-precision figures are 5.8 kB and their dates 1 kB, the rest is
the last sample, containers and the allocator's slack), so a full table is about 1.1 GB.
"""

from __future__ import annotations

import math
import struct
from array import array

from msgspec import Struct
from msgspec.structs import astuple

from shared.messages.samples import Sample

WINDOW_S = 600.0
PERIOD_S = 5.0
# Agents send a batch every ten seconds.
SENDS_WITHIN_S = 60.0

# All nodes and VMs of the largest cluster. With several replicas each holds only its share of them.
OBJECTS_MAX = 110_000

# Samples closer together than this share of a period are ignored: a rate over a few milliseconds
# shows how the sampler was scheduled, not the VM's load.
INTERVAL_SHARE_MIN = 0.1

SINGLE_MAX = 3.4e38  # the largest figure that single precision holds


class Rates(Struct, frozen=True, kw_only=True, gc=False):
    """The usage of an object in the period that ended ``at`` (seconds since the epoch).

    ``cpu_percent`` is of one CPU: a VM that keeps four busy has 400.
    """

    at: float
    cpu_percent: float
    memory_bytes: float
    memory_available_bytes: float
    disk_read_bytes_per_s: float
    disk_write_bytes_per_s: float
    disk_read_requests_per_s: float
    disk_write_requests_per_s: float
    network_receive_bytes_per_s: float
    network_transmit_bytes_per_s: float
    cpu_pressure_percent: float
    memory_pressure_percent: float
    io_pressure_percent: float


class Series(Struct, frozen=True, kw_only=True):
    """An object's points, oldest first; ``as_of`` is the date of the last one."""

    object: str
    as_of: float
    period_s: float
    points: tuple[Rates, ...]


class WindowCopy(Struct, frozen=True):
    """An object's points as flat arrays, oldest first; ``figures`` has ``COLUMNS`` for each date.

    ``is_full``: points before the first one have been replaced.
    """

    dates: array[float]
    figures: array[float]
    period_s: float
    is_full: bool


COLUMNS = len(Rates.__struct_fields__) - 1
_ROW = struct.Struct(f"{COLUMNS}f")

# The fields of a ``Sample`` after its object: the date, and the source of each column.
_Numbers = tuple[float, ...]
_NUMBERS = struct.Struct(f"{1 + COLUMNS}d")


class Windows:
    """A ring of points per object, and the clocks of the nodes that they come from."""

    def __init__(
        self,
        period_s: float = PERIOD_S,
        window_s: float = WINDOW_S,
        objects_max: int = OBJECTS_MAX,
    ) -> None:
        assert 0 < period_s <= window_s, "a window holds at least one period"
        self.period_s = period_s
        self.ignored = 0
        self.refused = 0
        # By node: when its last batch came, and by how many seconds its clock was ahead.
        self._batches: dict[str, tuple[float, float]] = {}
        self._window_s = window_s
        self._points_max = math.ceil(window_s / period_s)
        self._interval_min_s = period_s * INTERVAL_SHARE_MIN
        self._objects_max = objects_max
        self._rings: dict[str, _Ring] = {}

    def __len__(self) -> int:
        return len(self._rings)

    def add(self, sample: Sample) -> bool:
        """Add one sample; return whether it was used.

        An object's first sample makes no point: rates need a second one. ``ignored`` counts late,
        duplicate and non-numeric samples; ``refused`` counts samples of new objects when the table
        is full.
        """
        ring = self._rings.get(sample.object)
        numbers = astuple(sample)[1:]
        # A finite sum has only finite terms, and is quicker to check.
        if not math.isfinite(sum(numbers)) and not all(map(math.isfinite, numbers)):
            self.ignored += 1
            return False
        if ring is None:
            if len(self._rings) >= self._objects_max:
                self.refused += 1
                return False
            self._rings[sample.object] = _Ring(numbers)
            return True
        last = _NUMBERS.unpack(ring.last)
        interval_s = sample.at - last[0]
        if abs(interval_s) > self._window_s:
            # The object sent no samples for longer than the window, or a clock was set back by
            # more: start a new ring. Otherwise one date from the future would block the object's
            # window permanently.
            self._rings[sample.object] = _Ring(numbers)
            return True
        if interval_s < self._interval_min_s:
            self.ignored += 1
            return False
        ring.append(last, numbers, self._points_max)
        return True

    def series(self, object_id: str) -> Series | None:
        """Return an object's points; None while there are none."""
        ring = self._rings.get(object_id)
        if ring is None or not len(ring):
            return None
        points = tuple(ring.point(age) for age in range(len(ring) - 1, -1, -1))
        return Series(object=object_id, as_of=points[-1].at, period_s=self.period_s, points=points)

    def record_batch(self, node_id: str, taken_at: float, now: float) -> None:
        """Note a node's batch, which is sent within 0.1 s of its last sample."""
        self._batches[node_id] = (now, taken_at - now)

    def clocks(self, now: float) -> dict[str, float]:
        """Return by how many seconds each node's clock is ahead, if its agent sends samples here.

        Other nodes are unreachable or send samples to another replica, so their data is stale.
        """
        since = now - SENDS_WITHIN_S
        return {node_id: ahead for node_id, (at, ahead) in self._batches.items() if at >= since}

    def objects(self) -> tuple[str, ...]:
        """Return the ids of all objects with samples."""
        return tuple(self._rings)

    def copied(self, object_id: str) -> WindowCopy | None:
        """Return a copy of an object's points for another thread; None while there are none."""
        ring = self._rings.get(object_id)
        if ring is None or not len(ring):
            return None
        dates, figures = ring.in_order()
        return WindowCopy(dates, figures, self.period_s, len(ring) == self._points_max)

    def latest(self, object_id: str) -> Rates | None:
        """Return an object's last point; None while there is none."""
        ring = self._rings.get(object_id)
        return None if ring is None or not len(ring) else ring.point(0)

    def cpu_time(self, object_id: str, *, reset: bool) -> tuple[float, float]:
        """Return an object's CPU seconds since the last reset, and the seconds that they cover.

        A period in which the counter fell is not covered: its use is unknown.
        """
        ring = self._rings.get(object_id)
        if ring is None:
            return 0.0, 0.0
        found = ring.cpu_s, ring.cpu_covered_s
        if reset:
            ring.cpu_s = ring.cpu_covered_s = 0.0
        return found

    def forget(self, object_id: str) -> None:
        """Drop a deleted object; do nothing if it is unknown."""
        self._rings.pop(object_id, None)

    def expire(self, before: float) -> int:
        """Drop objects without a sample since ``before``; return their number.

        An object may still exist but send its samples to another replica; ``forget`` misses it.
        """
        stale = [name for name, ring in self._rings.items() if ring.last_at() < before]
        for name in stale:
            del self._rings[name]
        self._batches = {name: batch for name, batch in self._batches.items() if batch[0] >= before}
        return len(stale)


class _Ring:
    """One object's points in two flat arrays, which grow up to the limit and are then reused.

    ``last`` has the numbers of the last sample, packed: as objects they would be scattered over the
    heap, and reading them again would take longer than all the arithmetic.
    """

    __slots__ = ("_dates", "_figures", "_next", "cpu_covered_s", "cpu_s", "last")

    def __init__(self, numbers: _Numbers) -> None:
        self.last = _NUMBERS.pack(*numbers)
        self._dates = array("d")
        self._figures = array("f")
        self._next = 0
        self.cpu_s = self.cpu_covered_s = 0.0

    def __len__(self) -> int:
        return len(self._dates)

    def last_at(self) -> float:
        at: float = _NUMBERS.unpack(self.last)[0]
        return at

    def append(self, last: _Numbers, now: _Numbers, points_max: int) -> None:
        index, row = self._next, _row(last, now)
        if len(self._dates) < points_max:
            self._dates.append(now[0])
            self._figures.frombytes(_ROW.pack(*row))
        else:
            self._dates[index] = now[0]
            _ROW.pack_into(self._figures, index * _ROW.size, *row)
        self._next = (index + 1) % points_max
        if (used_s := now[1] - last[1]) >= 0.0:
            self.cpu_s += used_s
            self.cpu_covered_s += now[0] - last[0]
        self.last = _NUMBERS.pack(*now)

    def in_order(self) -> tuple[array[float], array[float]]:
        """Return copies of the dates and figures, oldest first."""
        first, column = self._next, self._next * COLUMNS
        return (
            self._dates[first:] + self._dates[:first],
            self._figures[column:] + self._figures[:column],
        )

    def point(self, age: int) -> Rates:
        """Return the point that is ``age`` places older than the last one."""
        index = (self._next - 1 - age) % len(self._dates)
        row = self._figures[index * COLUMNS : (index + 1) * COLUMNS]
        return Rates(at=self._dates[index], **dict(zip(_COLUMN_NAMES, row, strict=True)))


_COLUMN_NAMES = Rates.__struct_fields__[1:]


def _row(last: _Numbers, now: _Numbers) -> _Numbers:
    """Return one row, in the order of ``Rates``. This runs 12,000 times a second.

    A counter's rate is 0 for a period in which it fell. That happens when its VM restarts, but also
    when one of several devices in a sum is unplugged. Counting the new value as growth would show a
    false peak in the second case.
    """
    interval_s = now[0] - last[0]
    row = (
        100.0 * ((now[1] - last[1]) / interval_s),  # CPU
        now[2],  # memory
        now[3],
        (now[4] - last[4]) / interval_s,  # disks
        (now[5] - last[5]) / interval_s,
        (now[6] - last[6]) / interval_s,
        (now[7] - last[7]) / interval_s,
        (now[8] - last[8]) / interval_s,  # network
        (now[9] - last[9]) / interval_s,
        now[10],  # pressure
        now[11],
        now[12],
    )
    for figure in row:
        if figure < 0.0 or figure > SINGLE_MAX:
            return tuple(min(each, SINGLE_MAX) if each > 0.0 else 0.0 for each in row)
    return row

"""Makes a day of the ledger from the day before and the notes since. Pure.

Every replica must come to the same result, so these rules are part of the files' format:

- A note counts from the second of its commit, and never before the one before it: a new leader's
  clock may be behind. A date that is still far ahead when the note is read counts as none, or all
  later notes would wait for it.
- A lost node's outage lasts from the moment it fell silent until it is back. That is known only
  later, so the notes after the day's end are read, too.
- Where history has a hole, as after a restore, nothing is known until an opening balance that began
  after it is complete.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Sequence
from datetime import date

from msgspec import Struct

from shared.records.ledger import DAY_S, Day, Gap, Holding, Line, Note, Seen, start_of
from shared.runtime.codec import unpack

# No clock that is merely inexact is so far ahead.
AHEAD_MAX_S = DAY_S


class Step(Struct, frozen=True, kw_only=True, gc=False):
    """The entries of history in (``after``, ``seq``]: one with a packed ``note``, or a hole.

    ``backup_s`` is set for the hole before a restore: all is known until its backup was made.
    """

    after: int
    seq: int
    note: bytes = b""
    backup_s: int | None = None


class Carry(Struct, frozen=True, kw_only=True):
    """What the next day needs beside the lines that last. It begins after ``seq``.

    ``is_opening``: an opening balance has begun. ``out`` are the nodes that are lost.
    """

    seq: int
    is_known: bool = False
    is_opening: bool = False
    out: tuple[str, ...] = ()


class ReplayedDay(Struct, frozen=True, kw_only=True):
    """A day, made of the notes that were ``seen``."""

    day: Day
    carry: Carry
    seen: Seen


# A step with the time from which it counts; the note of a hole is None.
_Timed = tuple[int, Step, Note | None]
_Outages = dict[str, list[tuple[int, float]]]


def unknown_after(seq: int) -> ReplayedDay:
    """Return what stands in for the day before where there is none."""
    return ReplayedDay(
        day=Day(day=date.min, start_s=0, end_s=0), carry=Carry(seq=seq), seen=Seen(seq, 0)
    )


def replay(
    before: ReplayedDay, steps: Iterable[Step], seen: Seen, day: date, start_s: int, end_s: int
) -> ReplayedDay:
    """Return a day from ``start_s`` to ``end_s``, which lie within it; it has no room yet."""
    wanted = (step for step in steps if before.carry.seq < step.seq <= seen.seq)
    timed = list(_timed(wanted, start_s, seen.at_s + AHEAD_MAX_S))
    tally = _Tally(before, start_s, _outages(timed, before.carry.out, start_s))
    seq = max(seen.seq, before.carry.seq)
    last_s = min(end_s, start_of(day) + DAY_S - 1)
    for at_s, step, note in timed:
        if at_s > last_s:
            seq = step.after
            break
        if note is None:
            tally.forget(at_s)
        else:
            tally.take(note, at_s)
    lines, gaps = tally.finish(end_s)
    return ReplayedDay(
        day=Day(day=day, start_s=start_s, end_s=end_s, lines=lines, gaps=gaps),
        carry=tally.carry(seq),
        seen=seen,
    )


def _timed(steps: Iterable[Step], clock_s: int, latest_s: int) -> Iterator[_Timed]:
    for step in steps:
        note = unpack(step.note, Note) if step.note else None
        dated_s = (step.backup_s or 0) if note is None else note.at_s
        if dated_s <= latest_s:
            clock_s = max(clock_s, dated_s)
        yield clock_s, step, note


def _outages(timed: Sequence[_Timed], out: Iterable[str], start_s: int) -> _Outages:
    """Return the times in which each node was lost; they do not overlap."""
    found: _Outages = {}
    since = dict.fromkeys(out, start_s)
    back_at: dict[str, int] = {}
    for at_s, _, note in timed:
        if note is not None:
            for node, silent_s in note.lost.items():
                since.setdefault(node, min(at_s, max(silent_s, back_at.get(node, start_s))))
        for node in tuple(since) if note is None else note.back:
            back_at[node] = at_s
            if node in since:
                found.setdefault(node, []).append((since.pop(node), at_s))
    for node, since_s in since.items():
        found.setdefault(node, []).append((since_s, math.inf))
    return found


class _Count(Struct, gc=False):
    """A line while it grows; its time since ``since_s`` is not counted yet."""

    holding: Holding
    since_s: int = 0
    runs: bool = False
    held_s: int = 0
    run_s: int = 0
    lost_s: int = 0


class _Tally:
    """Counts the seconds of each holding, note by note."""

    def __init__(self, before: ReplayedDay, start_s: int, outages: _Outages) -> None:
        self._outages = outages
        self._unknown_since = None if before.carry.is_known else start_s
        self._is_opening = before.carry.is_opening
        self._out = set(before.carry.out)
        self._gaps: list[Gap] = []
        self._present = {
            line.holding.id: _Count(line.holding, start_s, line.runs)
            for line in before.day.lines
            if line.lasts
        }
        self._counts = {each: [count] for each, count in self._present.items()}

    def take(self, note: Note, at_s: int) -> None:
        self._is_opening |= note.begins
        if note.lost:
            for count in self._present.values():
                if count.holding.node in note.lost:
                    self._count(count, at_s)
                    count.runs = False
        self._out.update(note.lost)
        self._out.difference_update(note.back)
        for holdings, runs in ((note.running, True), (note.resting, False)):
            for holding in holdings:
                self._hold(holding, at_s, runs=runs)
        for each in note.gone:
            self._end(each, at_s)
        if note.completes and self._is_opening:
            self._is_opening = False
            self._end_gap(at_s)
            self._unknown_since = None

    def forget(self, at_s: int) -> None:
        """Begin a gap."""
        for each in tuple(self._present):
            self._end(each, at_s)
        self._out.clear()
        self._is_opening = False
        if self._unknown_since is None:
            self._unknown_since = at_s

    def finish(self, end_s: int) -> tuple[tuple[Line, ...], tuple[Gap, ...]]:
        self._end_gap(end_s)
        lines = []
        for each in sorted(self._counts):
            last = self._present.get(each)
            if last is not None:
                self._count(last, end_s)
            earlier = (c for c in self._counts[each] if c is not last and (c.held_s or c.lost_s))
            lines += [_line(count, lasts=False) for count in earlier]
            if last is not None:
                lines.append(_line(last, lasts=True))
        return tuple(lines), tuple(self._gaps)

    def carry(self, seq: int) -> Carry:
        return Carry(
            seq=seq,
            is_known=self._unknown_since is None,
            is_opening=self._is_opening,
            out=tuple(sorted(self._out)),
        )

    def _end_gap(self, at_s: int) -> None:
        if self._unknown_since is None:
            return
        if self._unknown_since < at_s:
            self._gaps.append(Gap(self._unknown_since, at_s))
        for count in self._present.values():
            count.since_s = at_s

    def _hold(self, holding: Holding, at_s: int, *, runs: bool) -> None:
        self._end(holding.id, at_s)
        counts = self._counts.setdefault(holding.id, [])
        count = next((each for each in reversed(counts) if each.holding == holding), None)
        if count is None:
            counts.append(count := _Count(holding))
        count.since_s, count.runs = at_s, runs
        self._present[holding.id] = count

    def _end(self, holder: str, at_s: int) -> None:
        if (count := self._present.pop(holder, None)) is not None:
            self._count(count, at_s)

    def _count(self, count: _Count, until_s: int) -> None:
        since_s, count.since_s = count.since_s, until_s
        if self._unknown_since is not None:
            return
        outages = () if count.holding.is_volume else self._outages.get(count.holding.node, ())
        lost_s = sum(int(max(0, min(until_s, end) - max(since_s, start))) for start, end in outages)
        held_s = until_s - since_s - lost_s
        count.lost_s += lost_s
        count.held_s += held_s
        count.run_s += held_s if count.runs else 0


def _line(count: _Count, *, lasts: bool) -> Line:
    return Line(
        holding=count.holding,
        held_s=count.held_s,
        run_s=count.run_s,
        lost_s=count.lost_s,
        lasts=lasts,
        runs=lasts and count.runs,
    )

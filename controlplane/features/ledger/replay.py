"""Computes a day of the ledger from the previous day and the notes since, without side effects.

A *holding* is the set of resources that one VM or volume occupies. A *note* in a history entry
records changed holdings, and nodes that were lost or came back. An *opening balance* is a series of
notes that lists all holdings. Replay produces one *line* per holding, with its seconds held,
running and lost to a node outage, and a *gap* for each period whose holdings are unknown.

Every replica must compute the same bytes, so these rules are part of the file format:

- A note takes effect in the second of its commit, but never before the preceding note, because a
  new leader's clock may be behind. A timestamp that is still far in the future when the note is
  read is ignored; otherwise it would delay all later notes.
- A lost node's outage lasts from the moment it became unreachable until it is back. The loss is
  recorded only later, so replay also reads the notes after the end of the day.
- A hole in history, such as a cluster restore leaves, starts a gap. The gap ends when an opening
  balance that began after the hole is complete.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Sequence
from datetime import date

from msgspec import Struct

from shared.records.ledger import DAY_S, Day, Gap, Holding, Line, Note, Seen, start_of
from shared.runtime.codec import unpack

# Timestamps further in the future are ignored: ordinary clock skew cannot explain them.
AHEAD_MAX_S = DAY_S


class Step(Struct, frozen=True, kw_only=True, gc=False):
    """The history entries in (``after``, ``seq``]: one entry with a packed ``note``, or a hole.

    For a hole that a cluster restore left, ``backup_s`` is the time of the restored backup.
    Holdings are known up to that time.
    """

    after: int
    seq: int
    note: bytes = b""
    backup_s: int | None = None


class Carry(Struct, frozen=True, kw_only=True):
    """The replay state that carries over to the next day, apart from the holdings themselves.

    The next day starts after history entry ``seq``. ``is_known`` is false during a gap,
    ``is_opening`` is true while an opening balance is incomplete, and ``out`` lists the lost nodes.
    """

    seq: int
    is_known: bool = False
    is_opening: bool = False
    out: tuple[str, ...] = ()


class ReplayedDay(Struct, frozen=True, kw_only=True):
    """The result of a replay. ``seen`` says how far history had been read, and when."""

    day: Day
    carry: Carry
    seen: Seen


# A step with the time at which it takes effect, and its unpacked note (None for a hole).
_Timed = tuple[int, Step, Note | None]
_Outages = dict[str, list[tuple[int, float]]]


def unknown_after(seq: int) -> ReplayedDay:
    """Return a placeholder for a missing previous day, so that replay starts in a gap."""
    return ReplayedDay(
        day=Day(day=date.min, start_s=0, end_s=0), carry=Carry(seq=seq), seen=Seen(seq, 0)
    )


def replay(
    before: ReplayedDay, steps: Iterable[Step], seen: Seen, day: date, start_s: int, end_s: int
) -> ReplayedDay:
    """Replay the part of ``day`` from ``start_s`` to ``end_s``. The caller adds node capacity."""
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
            tally.begin_gap(at_s)
        else:
            tally.apply(note, at_s)
    lines, gaps = tally.finish(end_s)
    return ReplayedDay(
        day=Day(day=day, start_s=start_s, end_s=end_s, lines=lines, gaps=gaps),
        carry=tally.carry(seq),
        seen=seen,
    )


def _timed(steps: Iterable[Step], clock_s: int, latest_s: int) -> Iterator[_Timed]:
    """Give each step a time that never decreases, ignoring timestamps after ``latest_s``."""
    for step in steps:
        note = unpack(step.note, Note) if step.note else None
        dated_s = (step.backup_s or 0) if note is None else note.at_s
        if dated_s <= latest_s:
            clock_s = max(clock_s, dated_s)
        yield clock_s, step, note


def _outages(timed: Sequence[_Timed], out: Iterable[str], start_s: int) -> _Outages:
    """Return each node's outages as disjoint intervals. A hole in history ends all outages."""
    found: _Outages = {}
    since = dict.fromkeys(out, start_s)
    back_at: dict[str, int] = {}
    for at_s, _, note in timed:
        if note is not None:
            for node, unreachable_s in note.lost.items():
                since.setdefault(node, min(at_s, max(unreachable_s, back_at.get(node, start_s))))
        for node in tuple(since) if note is None else note.back:
            back_at[node] = at_s
            if node in since:
                found.setdefault(node, []).append((since.pop(node), at_s))
    for node, since_s in since.items():
        found.setdefault(node, []).append((since_s, math.inf))
    return found


class _Count(Struct, gc=False):
    """The running totals of one line. The time after ``since_s`` has not been added yet."""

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
        self._lost_nodes = set(before.carry.out)
        self._gaps: list[Gap] = []
        self._present = {
            line.holding.id: _Count(line.holding, start_s, line.runs)
            for line in before.day.lines
            if line.lasts
        }
        self._counts = {holder: [count] for holder, count in self._present.items()}

    def apply(self, note: Note, at_s: int) -> None:
        self._is_opening |= note.begins
        if note.lost:
            for count in self._present.values():
                if count.holding.node in note.lost:
                    self._count(count, at_s)
                    count.runs = False
        self._lost_nodes.update(note.lost)
        self._lost_nodes.difference_update(note.back)
        for holdings, runs in ((note.running, True), (note.resting, False)):
            for holding in holdings:
                self._hold(holding, at_s, runs=runs)
        for holder in note.gone:
            self._end(holder, at_s)
        if note.completes and self._is_opening:
            self._is_opening = False
            self._end_gap(at_s)
            self._unknown_since = None

    def begin_gap(self, at_s: int) -> None:
        """End all holdings at a hole in history; nothing is counted until the gap ends."""
        for holder in tuple(self._present):
            self._end(holder, at_s)
        self._lost_nodes.clear()
        self._is_opening = False
        if self._unknown_since is None:
            self._unknown_since = at_s

    def finish(self, end_s: int) -> tuple[tuple[Line, ...], tuple[Gap, ...]]:
        self._end_gap(end_s)
        lines = []
        for holder in sorted(self._counts):
            last = self._present.get(holder)
            if last is not None:
                self._count(last, end_s)
            earlier = (c for c in self._counts[holder] if c is not last and (c.held_s or c.lost_s))
            lines += [_line(count, lasts=False) for count in earlier]
            if last is not None:
                lines.append(_line(last, lasts=True))
        return tuple(lines), tuple(self._gaps)

    def carry(self, seq: int) -> Carry:
        return Carry(
            seq=seq,
            is_known=self._unknown_since is None,
            is_opening=self._is_opening,
            out=tuple(sorted(self._lost_nodes)),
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
        count = next((known for known in reversed(counts) if known.holding == holding), None)
        if count is None:
            counts.append(count := _Count(holding))
        count.since_s, count.runs = at_s, runs
        self._present[holding.id] = count

    def _end(self, holder: str, at_s: int) -> None:
        if (count := self._present.pop(holder, None)) is not None:
            self._count(count, at_s)

    def _count(self, count: _Count, until_s: int) -> None:
        """Add the time up to ``until_s`` to a line's totals, unless that time lies in a gap."""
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

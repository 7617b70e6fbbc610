"""Invariants of the ledger, which hold whenever the replicas have caught up."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from datetime import date

from msgspec import Struct

from controlplane.commands.upgrade import STORAGE_LEVEL
from controlplane.features.ledger.day_file import decoded
from controlplane.features.ledger.times import LedgerTimes
from shared.records.ledger import DAY_S, Day, day_of, days_from, start_of
from tests.sim.observers.holding_replay import Had, HoldingReplay, Seconds, had_of


class Book(Struct, frozen=True, kw_only=True):
    """All days that a replica has answered with at ``now_s``, and the files on its disk."""

    replica: str
    now_s: int
    days: Sequence[Day]
    files: Mapping[date, bytes]


def ledger_is_what_was_committed(
    witness: HoldingReplay, book: Book, times: LedgerTimes
) -> Iterator[str]:
    """Each VM and volume has the seconds that its records had; gaps are where nobody could know."""
    if witness.noted_at_level is not None and witness.noted_at_level < STORAGE_LEVEL:
        yield "the ledger has a note from before the upgrade was finalized"
    if not witness.begun_s:
        if witness.level >= STORAGE_LEVEL or book.days:
            yield "the ledger has not begun"
        return
    wanted = [
        (day, max(start_of(day), witness.begun_s), min(start_of(day) + DAY_S, book.now_s))
        for day in days_from(day_of(witness.begun_s), day_of(book.now_s))
    ]
    if (found := [(day.day, day.start_s, day.end_s) for day in book.days]) != wanted:
        yield f"{book.replica} has the days {found} instead of {wanted}"
        return
    for day in book.days:
        for complaint in (*_wrong_gaps(witness, day), *_wrong_lines(witness, day, times)):
            yield f"{book.replica}, {day.day}: {complaint}"
    lasting = {had_of(line.holding): line.runs for line in book.days[-1].lines if line.lasts}
    for had, runs in sorted(lasting.items() ^ witness.present().items()):
        whose = "the ledger" if lasting.get(had) == runs else "etcd"
        yield f"{book.replica}: only {whose} has {had}, {'running' if runs else 'at rest'}"


def days_are_closed_alike(witness: HoldingReplay, book: Book, times: LedgerTimes) -> Iterator[str]:
    """Days are closed in time, and each replica's disk has the files that etcd has named."""
    before = b""
    for day in book.days:
        closed, age_s = witness.closed.get(day.day), book.now_s - start_of(day.day) - DAY_S
        if day.is_closed != (closed is not None):
            yield f"{book.replica} and etcd differ on whether {day.day} is closed"
        if closed is None:
            if age_s > times.wait_max_s:
                yield f"{day.day} is still open"
            continue
        if closed.age_s < times.close_after_s:
            yield f"{day.day} was closed {closed.age_s} s after its end"
        file = decoded(day.day, book.files.get(day.day, b""))
        if file is None or (file.previous, file.digest) != (before, closed.digest):
            yield f"{book.replica} lacks the file of {day.day}"
        elif file.replayed_day().day != day:
            yield f"{book.replica} tells another {day.day} than its file"
        before = closed.digest


def _wrong_gaps(witness: HoldingReplay, day: Day) -> Iterator[str]:
    for gap in day.gaps:
        if not any(b.start_s <= gap.start_s < gap.end_s <= b.end_s for b in witness.blind):
            yield f"{gap} has no cause in {witness.blind}"
    for blind in witness.blind:
        start_s, end_s = max(blind.surely_s, day.start_s), min(blind.end_s, day.end_s)
        is_named = any(gap.start_s <= start_s and end_s <= gap.end_s for gap in day.gaps)
        if start_s < end_s and not is_named:
            yield f"{blind} is not among the gaps {day.gaps}"


def _wrong_lines(witness: HoldingReplay, day: Day, times: LedgerTimes) -> Iterator[str]:
    wanted = witness.seconds(day.day, day.start_s, day.end_s, day.gaps, times.wait_max_s)
    found: dict[Had, Seconds] = {}
    for line in day.lines:
        if (had := had_of(line.holding)) in found:
            yield f"{had} has two lines"
        found[had] = Seconds(line.held_s, line.run_s, line.lost_s)
    for had in sorted({*wanted, *found}):
        if (has := found.get(had, Seconds())) != (due := wanted.get(had, Seconds())):
            yield f"{had} has {has} instead of {due}"


LEDGER_CHECKS = (ledger_is_what_was_committed, days_are_closed_alike)

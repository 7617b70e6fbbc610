"""Serves reads of the ledger on one replica.

The ledger records, for each day, the resources that every VM and volume held and the capacity of
the nodes. A *closed* day is final and is stored as a file on every replica. The *head* is the
record in etcd that names the newest closed day and its file's digest. All later days are *open*:
each read computes them by replaying the ledger's notes in history on top of the newest closed day.

A file that this replica lacks is rebuilt or fetched on demand (``closed_days.py``). A day that no
replica has is returned as a gap, so that readers cannot mistake it for a day without usage.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from datetime import date, datetime
from functools import partial
from itertools import chain
from typing import Protocol, TypeVar

from msgspec import Struct
from msgspec.structs import replace

from controlplane.features.ledger.capacity_watch import CapacityWatch
from controlplane.features.ledger.closed_days import ClosedDays, PeerDays, first_day
from controlplane.features.ledger.day_file import DayFile
from controlplane.features.ledger.files import LedgerFiles, OwnFiles
from controlplane.features.ledger.notes import Notes
from controlplane.features.ledger.replay import ReplayedDay, Step, replay, unknown_after
from controlplane.ports.ledger import LedgerFaults
from controlplane.state.cluster_state import ClusterState
from controlplane.store.history import History
from controlplane.store.history_reader import HistoryReader, PeerHistory
from shared.errors import Unavailable
from shared.parts.cluster.settings import LedgerSettings
from shared.records.ledger import (
    DAY_S,
    LEDGER,
    ONE_DAY,
    Day,
    Gap,
    LedgerHead,
    Room,
    Seen,
    day_of,
    days_from,
    moment_of,
    seconds_of,
    start_of,
)
from shared.runtime.clock import Clock
from shared.runtime.executor import Offload

log = logging.getLogger("controlplane.ledger.book")

T = TypeVar("T")

# A backup of the control plane has as many days of the ledger as of history.
DAYS_IN_BACKUP = 30


class Peers(PeerHistory, PeerDays, Protocol):
    """The calls by which the ledger reads the history and day files of other replicas."""


class OpenPart(Struct, frozen=True, kw_only=True):
    """The input for replaying the open days.

    ``before`` is the newest closed day, and ``steps`` covers history from there up to the sequence
    number ``seen``. ``is_partial`` means that no replica has the file of ``before``, or that some
    later history entries are lost. ``has_holes`` is also true if a cluster restore left a hole.
    """

    head: LedgerHead
    before: ReplayedDay
    steps: Sequence[Step]
    seen: int
    is_partial: bool
    has_holes: bool

    @property
    def day(self) -> date:
        """The first day that is not closed."""
        return first_day(self.head) if self.head.day is None else self.head.day + ONE_DAY

    def replay_days(self, now_s: int) -> Iterator[ReplayedDay]:
        """Yield each open day up to ``now_s``. This is slow: iterate off the event loop."""
        replayed = self.before
        for day in days_from(self.day, day_of(now_s)):
            start_s = max(start_of(day), self.head.begun_s)
            end_s = max(start_s, min(now_s, start_of(day) + DAY_S))
            replayed = replay(replayed, self.steps, Seen(self.seen, now_s), day, start_s, end_s)
            yield replayed


class Ledger:
    """Implements ``LedgerReader``. All file access runs on the single thread of ``offload``."""

    def __init__(
        self,
        state: ClusterState,
        files: LedgerFiles,
        history: History,
        peers: Peers,
        capacity_watch: CapacityWatch,
        clock: Clock,
        offload: Offload,
    ) -> None:
        self._state = state
        self._clock = clock
        self._notes_after = partial(Notes, HistoryReader(state, history, peers))
        self._notes: Notes | None = None
        self._newest: tuple[bytes, ReplayedDay] | None = None
        self._lock = asyncio.Lock()
        self.capacity_watch = capacity_watch
        self.offload = offload
        self.own_files = OwnFiles(files)
        self.closed = ClosedDays(state, self.own_files, self._notes_after, peers, offload)
        # Closed days whose file no replica had at the last attempt to obtain it.
        self.missing: set[date] = set()

    def head(self) -> LedgerHead | None:
        """Return the head record, or None if the ledger has not started yet."""
        head = self._state.find(LedgerHead, LEDGER)
        return head if head is not None and head.begun_s else None

    def expires_before(self, head: LedgerHead) -> date:
        """Return the oldest day whose file is retained.

        Retention counts back from the newest closed day, not from the clock. The result may precede
        the ledger's first day: restoring a backup that predates the ledger starts the ledger again,
        and the earlier files must survive that.
        """
        cluster = self._state.cluster()
        settings = LedgerSettings() if cluster is None else cluster.ledger
        newest = head.day or first_day(head)
        return newest - (settings.keep_days - 1) * ONE_DAY

    def retained_since(self, head: LedgerHead) -> date:
        return max(first_day(head), self.expires_before(head))

    def begun_at(self) -> datetime | None:
        head = self.head()
        if head is None:
            return None
        return moment_of(max(head.begun_s, start_of(self.retained_since(head))))

    async def read(self, first: date, last: date, work: Callable[[Iterator[Day]], T]) -> T:
        try:
            return await self._read(first, last, work)
        except Unavailable as error:
            # Tenant users read the ledger too, and must not see the replica or path in the cause.
            log.warning("the ledger cannot be read: %s", error)
            raise Unavailable(
                "part of the ledger cannot be read now: retry, or see the replica's log"
            ) from error

    async def _read(self, first: date, last: date, work: Callable[[Iterator[Day]], T]) -> T:
        head, now_s = self.head(), seconds_of(self._clock.now())
        if head is None:
            return await self.offload(lambda: work(iter(())))
        still_open: Iterator[Day] = iter(())
        if head.day is None or last > head.day:
            part = await self.open_part()
            head, capacities = part.head, await self._open_capacities(part.day, day_of(now_s))
            days = (
                replayed.day
                for replayed in part.replay_days(now_s)
                if first <= replayed.day.day <= last
            )
            still_open = (replace(day, room=capacities[day.day]) for day in days)
        is_local = await self._gather(head, first, last)
        closed = (self._closed_day(head, day, has_file=is_local[day]) for day in is_local)
        return await self.offload(lambda: work(chain(closed, still_open)))

    async def read_capacities(
        self, first: date, work: Callable[[Iterator[tuple[date, Room]]], T]
    ) -> T:
        head, today = self.head(), self._clock.now().date()
        if head is None:
            return await self.offload(lambda: work(iter(())))
        is_local = await self._gather(head, first, today)
        first_open = first_day(head) if head.day is None else head.day + ONE_DAY
        still_open = await self._open_capacities(max(first, first_open), today)
        closed = ((day, self._file(day).capacity()) for day in is_local if is_local[day])
        both = chain(closed, still_open.items())
        return await self.offload(lambda: work(pair for pair in both if pair[1]))

    async def current_capacity(self) -> Room:
        return await self.capacity_watch.now()

    def faults(self) -> LedgerFaults:
        return LedgerFaults(self.own_files.fault, tuple(sorted(self.missing)))

    async def recent_files(self) -> AsyncIterator[tuple[date, bytes]]:
        head = self.head()
        if head is None or head.day is None:
            return
        for day in days_from(head.day - (DAYS_IN_BACKUP - 1) * ONE_DAY, head.day):
            if data := await self.encoded(day):
                yield day, data

    def closed_days(self) -> list[date]:
        head = self.head()
        if head is None or head.day is None:
            return []
        return list(days_from(self.retained_since(head), head.day))

    async def closed_file(self, day: date) -> bytes:
        if (head := self.head()) is not None:
            await self._gather(head, day, day)
        return await self.encoded(day)

    async def encoded(self, day: date) -> bytes:
        """Return this replica's file of a day, or empty bytes if it is missing or corrupt."""

        def read() -> bytes:
            file = self.own_files.get(day)
            return b"" if file is None else file.encoded()

        return await self.offload(read)

    async def obtain(self, head: LedgerHead, day: date, digest: bytes | None) -> DayFile | None:
        """Return a closed day's file, or None if no replica has it, and update ``missing``.

        If ``digest`` is given, only a file with that digest is accepted.
        """
        file = await self.closed.obtain(head, day, lambda found: digest in (None, found.digest))
        if file is None:
            self.missing.add(day)
        else:
            self.missing.discard(day)
        return file

    async def newest(self, head: LedgerHead) -> ReplayedDay | None:
        """Return the newest closed day, or None if no replica has it. Raises Unavailable."""
        if head.day is None:
            return unknown_after(head.first_seq)
        if self._newest is None or self._newest[0] != head.digest:
            if (file := await self.obtain(head, head.day, head.digest)) is None:
                return None
            self._newest = head.digest, await self.offload(file.replayed_day)
        return self._newest[1]

    async def open_part(self) -> OpenPart:
        """Catch up with history and return the input for the open days. Raises Unavailable."""
        async with self._lock:
            head = self.head()
            assert head is not None, "the caller has seen that the ledger has begun"
            before = await self.newest(head)
            if self._notes is None or self._notes.after > head.seq:
                self._notes = self._notes_after(head.seq)
            notes = self._notes
            notes.drop(head.seq)
            await notes.catch_up(self._state.last_seq)
            return OpenPart(
                head=head,
                before=before or unknown_after(head.seq),
                steps=tuple(notes.steps),
                seen=notes.seen,
                is_partial=before is None or notes.first_loss() is not None,
                has_holes=before is None or notes.has_holes,
            )

    async def _open_capacities(self, first: date, today: date) -> dict[date, Room]:
        return {day: await self.capacity_watch.of(day) for day in days_from(first, today)}

    async def _gather(self, head: LedgerHead, first: date, last: date) -> dict[date, bool]:
        """Obtain the retained closed days of a range; return for each whether its file is local."""
        if head.day is None:
            return {}
        days = days_from(max(first, self.retained_since(head)), min(last, head.day))
        is_local = await self.offload(
            lambda: {day: self.own_files.get(day) is not None for day in days}
        )
        for day in days:
            if not is_local[day] and day not in self.missing:
                is_local[day] = await self.obtain(head, day, None) is not None
        return is_local

    def _closed_day(self, head: LedgerHead, day: date, *, has_file: bool) -> Day:
        if has_file:
            return self._file(day).replayed_day().day
        whole = Gap(max(head.begun_s, start_of(day)), start_of(day) + DAY_S)
        return Day(
            day=day,
            start_s=whole.start_s,
            end_s=whole.end_s,
            gaps=(whole,),
            is_closed=True,
            is_missing=True,
        )

    def _file(self, day: date) -> DayFile:
        file = self.own_files.get(day)
        if file is None:
            raise Unavailable(f"the ledger file for {day} was just lost: retry")
        return file

"""The leader's two loops that write the ledger.

``OpenLedger`` records an *opening balance*: notes that list what every VM and volume holds, from
which replay can start. ``CloseDays`` *closes* each finished day: it replays the day, commits the
digest of the resulting file, and only then writes the file.

A closed day never changes. Closing therefore waits, for at most ``LedgerTimes.wait_max_s``, while
the result could still change: while history or the previous day's file is missing, or while a node
that became unreachable before the day ended may yet be declared lost.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial

from controlplane.commands.restored import is_recovering
from controlplane.commands.upgrade import STORAGE_LEVEL, TOPOLOGY_LEVEL, has_level
from controlplane.features.ledger.closed_days import replay_whole_day
from controlplane.features.ledger.commands import BeginBalance, CloseDay, ContinueBalance
from controlplane.features.ledger.day_file import DayFile, file_of, pack_capacity
from controlplane.features.ledger.ledger import Ledger, OpenPart
from controlplane.features.ledger.replay import ReplayedDay
from controlplane.features.ledger.times import LedgerTimes
from controlplane.reconcilers.term_parts import TermParts
from controlplane.telemetry.windows import Rates
from shared.errors import Unavailable
from shared.model import NodeState
from shared.records.ledger import (
    DAY_S,
    LEDGER,
    Closing,
    Gap,
    LedgerHead,
    Seen,
    seconds_of,
    start_of,
)

log = logging.getLogger("controlplane.reconcilers.cluster.ledger")

# Returns the latest telemetry of the given nodes, timestamped by each node's own clock.
Latest = Callable[[Iterable[str]], Awaitable[Mapping[str, Rates]]]
CLOCKS_ASKED_MAX = 25


class OpenLedger:
    """Records an opening balance at first start, after a restore, and when notes gain fields."""

    name = "ledger's opening"
    period_s = 60.0

    def __init__(self, term: TermParts) -> None:
        self._term = term
        self._lock = asyncio.Lock()

    async def reconcile(self) -> None:
        state = self._term.state
        cluster, head = state.cluster(), state.find(LedgerHead, LEDGER)
        if cluster is None:
            return
        wanted = cluster.epoch, has_level(state, TOPOLOGY_LEVEL)
        if head is None or (head.epoch, head.has_volume_labels) != wanted:
            await self.note_balance()

    async def note_balance(self) -> None:
        """Record all holdings in batches, unless the cluster is recovering. Safe to repeat."""
        term, cluster = self._term, self._term.state.cluster()
        if cluster is None or cluster.schema_level < STORAGE_LEVEL or is_recovering(cluster):
            return
        async with self._lock:
            remaining = await term.applier.submit(BeginBalance(after_seq=term.state.last_seq))
            while remaining:
                remaining = await term.applier.submit(ContinueBalance(ids=remaining))


class CloseDays:
    """Closes the days that are due, and ends gaps caused by lost history or a lost file."""

    name = "ledger's closing"

    def __init__(
        self,
        term: TermParts,
        ledger: Ledger,
        opening: OpenLedger,
        times: LedgerTimes,
        latest: Latest,
    ) -> None:
        self._latest = latest
        self._term = term
        self._ledger = ledger
        self._opening = opening
        self._times = times
        self.period_s = times.period_s

    async def reconcile(self) -> None:
        if self._ledger.head() is None:
            return
        part = await self._ledger.open_part()
        if await self._ends_in_gap(part):
            await self._opening.note_balance()
        while await self._close_next():
            pass

    async def _ends_in_gap(self, part: OpenPart) -> bool:
        """Return whether replay ends in a gap although this epoch has had its opening balance."""
        cluster = self._term.state.cluster()
        if cluster is None or cluster.epoch != part.head.epoch:
            return False
        if not part.has_holes and (part.before.carry.is_known or part.head.day is None):
            return False
        now_s = seconds_of(self._term.clock.now())
        known = await self._ledger.offload(
            lambda: [s.carry.is_known for s in part.replay_days(now_s)]
        )
        return bool(known) and not known[-1]

    async def _close_next(self) -> bool:
        # Check the nodes before reading the notes. In the other order, a node declared lost in
        # between would neither delay the closing nor have its note in the replay.
        """Close the oldest open day if it is due; return whether a day was closed."""
        unfenced_s = self._unfenced_since()
        part = await self._ledger.open_part()
        end_s = start_of(part.day) + DAY_S
        age_s = seconds_of(self._term.clock.now()) - end_s
        file = await self._closed_before_restore(part)
        if file is not None:
            replayed = await self._ledger.offload(file.replayed_day)
        else:
            waits = part.is_partial or (unfenced_s is not None and unfenced_s < end_s)
            if age_s < (self._times.wait_max_s if waits else self._times.close_after_s):
                return False
            if self._is_just_restored():
                return False
            await self._check_date(end_s, age_s)
            replayed, file = await self._build_day(part)
        closing = Closing(
            day=file.day, digest=file.digest, seen=replayed.seen, room=file.packed_room
        )
        await self._term.applier.submit(
            CloseDay(closing=closing, previous=file.previous, seq=replayed.carry.seq)
        )
        await self._ledger.offload(partial(self._ledger.own_files.put, file))
        log.info("the ledger's day %s is closed", file.day)
        return True

    async def _check_date(self, end_s: int, age_s: int) -> None:
        """Raise Unavailable unless the day is also over by the median of the nodes' clocks.

        A leader whose clock is years ahead would close those years irrevocably, and all earlier
        files would expire. If no node reports its time, a day may be closed only if the longest
        regular wait (a week) explains its age.
        """
        nodes = [stored.record for stored in self._term.state.nodes.values()]
        ready = [node.id for node in nodes if node.state is NodeState.READY][:CLOCKS_ASKED_MAX]
        dates = sorted(rates.at for rates in (await self._latest(ready)).values())
        if dates and dates[len(dates) // 2] < end_s:
            raise Unavailable(
                "the day has not ended according to the nodes' clocks: check this replica's clock"
            )
        if nodes and not dates and age_s > self._times.wait_max_s + DAY_S:
            raise Unavailable(
                "no node confirms this replica's date, which is long after the day to be closed"
            )

    def _is_just_restored(self) -> bool:
        """Return whether newer files may still arrive, from a replica or from a person."""
        cluster = self._term.state.cluster()
        if cluster is None or cluster.restored is None:
            return False
        age_s = (self._term.clock.now() - cluster.restored.at).total_seconds()
        times = self._times
        return age_s < (times.wait_max_s if cluster.restored.awaits_review else times.close_after_s)

    def _unfenced_since(self) -> int | None:
        """Return the earliest time since which a node with VMs is unreachable but not fenced."""
        state = self._term.state
        nodes = (stored.record for stored in state.nodes.values())
        unfenced = (node for node in nodes if node.state is NodeState.SILENT and not node.is_off)
        times = (seconds_of(node.state_since) for node in unfenced if state.vm_ids_on(node.id))
        return min(times, default=None)

    async def _closed_before_restore(self, part: OpenPart) -> DayFile | None:
        """Return the day's file if the day was already closed before a cluster restore.

        The restored records predate that closing. Reusing the file keeps the day's totals intact.
        """
        cluster, head = self._term.state.cluster(), part.head
        if cluster is None or cluster.restored is None or part.day >= cluster.restored.at.date():
            return None
        return await self._ledger.closed.obtain(
            head, part.day, lambda file: file.previous == head.digest
        )

    async def _build_day(self, part: OpenPart) -> tuple[ReplayedDay, DayFile]:
        capacity = await self._ledger.capacity_watch.of(part.day)
        seen = Seen(part.seen, seconds_of(self._term.clock.now()))

        def make() -> tuple[ReplayedDay, DayFile]:
            replayed = replay_whole_day(part.head, part.before, part.steps, seen, part.day)
            is_blank = replayed.day.gaps == (Gap(replayed.day.start_s, replayed.day.end_s),)
            return replayed, file_of(
                replayed, pack_capacity(() if is_blank else capacity), part.head.digest
            )

        return await self._ledger.offload(make)

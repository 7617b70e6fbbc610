"""Replicates the files of the ledger's closed days.

A replica that needs a day's file tries three sources in order: its own disk, a replay of history,
and its peers. Each file contains the digest of the previous day's file.

A replica writes a file only after the day's *closing* is committed. The closing is a note in
history with the file's digest and the inputs that the other notes lack. Any replica can therefore
rebuild the file, even if the leader and its disk are lost right after the commit.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Callable, Sequence
from datetime import date
from functools import partial
from typing import Protocol

from controlplane.features.ledger.day_file import DayFile, decoded, file_of
from controlplane.features.ledger.files import OwnFiles
from controlplane.features.ledger.notes import Notes
from controlplane.features.ledger.replay import ReplayedDay, Step, replay, unknown_after
from controlplane.state.cluster_state import ClusterState
from shared.errors import NovacronError, RecordUnreadable, Unavailable
from shared.records.ledger import (
    DAY_S,
    ONE_DAY,
    Closing,
    LedgerHead,
    Note,
    Seen,
    day_of,
    days_from,
    start_of,
)
from shared.runtime.codec import unpack
from shared.runtime.executor import Offload

log = logging.getLogger("controlplane.ledger.closed_days")

Fits = Callable[[DayFile], bool]


class PeerDays(Protocol):
    """Access to the day files of other replicas."""

    def addresses(self) -> Sequence[str]: ...

    async def ledger_file(self, address: str, day: date) -> bytes:
        """Return a peer's intact file of a day, or else empty bytes. Raises NovacronError."""
        ...


def first_day(head: LedgerHead) -> date:
    return day_of(head.begun_s)


def replay_whole_day(
    head: LedgerHead, before: ReplayedDay, steps: Sequence[Step], seen: Seen, day: date
) -> ReplayedDay:
    """Replay a finished day up to its end."""
    start_s = start_of(day)
    return replay(before, steps, seen, day, max(start_s, head.begun_s), start_s + DAY_S)


class ClosedDays:
    """Finds, rebuilds or fetches day files. ``notes_after(seq)`` creates a reader of notes."""

    def __init__(
        self,
        state: ClusterState,
        own_files: OwnFiles,
        notes_after: Callable[[int], Notes],
        peers: PeerDays,
        offload: Offload,
    ) -> None:
        self._state = state
        self._own_files = own_files
        self._notes_after = notes_after
        self._peers = peers
        self._offload = offload

    async def obtain(self, head: LedgerHead, day: date, fits: Fits) -> DayFile | None:
        """Return a day's file that ``fits`` accepts, and store it locally; None if there is none.

        Raises Unavailable if a source that could not be read may have the file.
        """
        failed: Unavailable | None = None
        for source in (self._read_local, self._rebuild, self._fetch):
            try:
                file = await source(head, day, fits)
            except Unavailable as error:
                failed = error
                continue
            if file is not None and fits(file):
                return file
        if failed is not None:
            raise Unavailable(f"ledger day {day} is unavailable: {failed}") from failed
        return None

    async def _read_local(self, _head: LedgerHead, day: date, _fits: Fits) -> DayFile | None:
        return await self._offload(partial(self._own_files.get, day))

    async def _rebuild(self, head: LedgerHead, day: date, _fits: Fits) -> DayFile | None:
        """Replay and store each day from the newest earlier local file up to ``day``.

        Returns None if history lacks a closing, or if a digest differs from the committed digest.
        """
        file = await self._offload(partial(self._last_before, head, day))
        before = (
            unknown_after(head.first_seq)
            if file is None
            else await self._offload(file.replayed_day)
        )
        notes = self._notes_after(before.carry.seq)
        await notes.catch_up(self._state.last_seq, past_losses=False)
        closings = await self._offload(partial(_closings, notes.steps))
        for next_day in days_from(first_day(head) if file is None else file.day + ONE_DAY, day):
            if (closing := closings.get(next_day)) is None:
                return None
            before = await self._offload(
                partial(replay_whole_day, head, before, notes.steps, closing.seen, next_day)
            )
            previous = b"" if file is None else file.digest
            file = await self._offload(partial(file_of, before, closing.room, previous))
            if file.digest != closing.digest:
                log.info("this replica's history does not reproduce ledger day %s", next_day)
                return None
            await self._offload(partial(self._own_files.put, file))
        return file

    def _last_before(self, head: LedgerHead, day: date) -> DayFile | None:
        earlier = (
            stored for stored in reversed(self._own_files.days()) if first_day(head) <= stored < day
        )
        return next(filter(None, map(self._own_files.get, earlier)), None)

    async def _fetch(self, _head: LedgerHead, day: date, fits: Fits) -> DayFile | None:
        peer_error: NovacronError | None = None
        for address in self._peers.addresses():
            try:
                data = await self._peers.ledger_file(address, day)
            except NovacronError as error:
                peer_error = error
                continue
            file = await self._offload(partial(_decode_verified, day, data))
            if file is not None and fits(file):
                await self._offload(partial(self._own_files.put, file))
                return file
        if peer_error is not None:
            raise Unavailable(f"a replica did not report whether it has the file: {peer_error}")
        return None


def _closings(steps: Sequence[Step]) -> dict[date, Closing]:
    """Return the latest closing of each day; a restored cluster closes some days twice."""
    notes = (unpack(step.note, Note) for step in steps if step.note)
    return {note.closing.day: note.closing for note in notes if note.closing is not None}


def _decode_verified(day: date, data: bytes) -> DayFile | None:
    """Decode a peer's file; return None if it is unreadable or does not match its digest."""
    with contextlib.suppress(RecordUnreadable):
        if (file := decoded(day, data)) is not None:
            file.replayed_day()
            return file
    return None

"""Reads usage figures, segments of history and files of the ledger from other replicas.

Each agent sends its samples to one replica at a time, and the others do not know which. So all
replicas are asked at once, and their parts are merged. A peer that answers late is left out.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable
from datetime import date
from typing import TypeVar

from msgspec.structs import replace

from controlplane.sessions.leader_link import PeerCall
from controlplane.sessions.peer_messages import (
    LEDGER_PART_MAX,
    OBJECTS_MAX,
    FiguresRead,
    LedgerPart,
    PeerAnswer,
    PeerRefused,
    ReadFigures,
    ReadHistory,
    ReadLedger,
    Segment,
)
from controlplane.telemetry.metrics_history import MetricsHistory
from controlplane.telemetry.points import MINUTE_S, Points, combined, decode, joined, of_series
from controlplane.telemetry.windows import WINDOW_S, Rates, Series, Windows
from shared.derived.problems import error_of
from shared.errors import NovacronError, Unavailable
from shared.records.history_entries import HistoryEntry

log = logging.getLogger(__name__)

Answer = TypeVar("Answer")

# A page of figures waits this long for a hanging replica; a stopped one refuses at once.
FIGURES_LIMIT_S = 1.0
# A segment is read from a disk.
SEGMENT_LIMIT_S = 5.0
# A file of the ledger is read after the report that is being made there.
LEDGER_LIMIT_S = 20.0


class PeerReads:
    def __init__(
        self,
        windows: Windows,
        metrics_history: MetricsHistory,
        peers: Callable[[], tuple[str, ...]],
        call: PeerCall,
    ) -> None:
        """``peers`` returns the addresses of the other registered replicas."""
        self._windows = windows
        self._metrics_history = metrics_history
        self._peers = peers
        self._call = call
        self.period_s = windows.period_s

    async def latest(self, objects: Iterable[str]) -> dict[str, Rates]:
        """Return the newest figures of each object among all replicas."""
        wanted = tuple(objects)
        found = [self._own_latest(wanted)]
        for start in range(0, len(wanted), OBJECTS_MAX):
            part = wanted[start : start + OBJECTS_MAX]
            found += [read.latest for read in await self._figures(ReadFigures(objects=part))]
        newest: dict[str, Rates] = {}
        for each in found:
            for object_id, rates in each.items():
                if object_id not in newest or newest[object_id].at < rates.at:
                    newest[object_id] = rates
        return newest

    async def series(self, object_id: str) -> Series | None:
        """Return an object's points of the last ten minutes, from all replicas."""
        own = self._windows.series(object_id)
        read = await self._figures(ReadFigures(objects=(object_id,), whole=True))
        found = [own, *(each.series.get(object_id) for each in read)]
        parts = [each for each in found if each is not None]
        if not parts:
            return None
        newest = max(parts, key=lambda part: part.as_of)
        # An agent that changes replicas sends again what was not acknowledged.
        points = {point.at: point for part in parts for point in part.points}
        first = newest.as_of - WINDOW_S
        return replace(newest, points=tuple(points[at] for at in sorted(points) if at > first))

    async def points(self, object_id: str, since: float, period_min: int) -> Points:
        """Return an object's points since a date, from all replicas, in order of time."""
        request = ReadFigures(objects=(object_id,), whole=True, since=since, period_min=period_min)
        own, read = await asyncio.gather(
            self._metrics_history.points(object_id, since, period_min), self._figures(request)
        )
        parts = [own]
        for each in read:
            if object_id in each.points:
                parts.append(decode(each.points[object_id], period_min))
            elif object_id in each.series:
                recent = of_series(each.series[object_id])
                parts.append(recent.where(recent.minutes * MINUTE_S >= since))
        return combined(joined(parts), period_min)

    async def segment(self, after: int, until: int) -> tuple[HistoryEntry, ...]:
        """Return entries of history in (``after``, ``until``], without a gap among them.

        They begin with the earliest entry that any peer has; empty if all peers answered and none
        has any. Raises Unavailable if a peer that may have earlier entries did not answer.
        """
        best: tuple[HistoryEntry, ...] = ()
        unreachable: NovacronError | None = None
        request = ReadHistory(after=after, until=until)
        for address in self._peers():
            try:
                answer = await self._call(address, request, SEGMENT_LIMIT_S)
                entries = _expect(answer, Segment).entries()
            except NovacronError as error:
                unreachable = error
                continue
            if entries and (not best or entries[0].seq < best[0].seq):
                best = entries
            if best and best[0].seq == after + 1:
                return best
        if unreachable is not None:
            raise Unavailable(
                f"a replica did not report how much history it has: {unreachable}"
            ) from unreachable
        return best

    def addresses(self) -> tuple[str, ...]:
        return self._peers()

    async def ledger_file(self, address: str, day: date) -> bytes:
        """Return a peer's file of a day; nothing if it has none. Raises NovacronError."""
        data = b""
        while True:
            request = ReadLedger(day=day, offset=len(data))
            part = _expect(await self._call(address, request, LEDGER_LIMIT_S), LedgerPart).data
            data += part
            if len(part) < LEDGER_PART_MAX:
                return data

    def _own_latest(self, objects: tuple[str, ...]) -> dict[str, Rates]:
        own = {each: self._windows.latest(each) for each in objects}
        return {each: rates for each, rates in own.items() if rates is not None}

    async def _figures(self, request: ReadFigures) -> list[FiguresRead]:
        asked = [self._call(address, request, FIGURES_LIMIT_S) for address in self._peers()]
        answers = await asyncio.gather(*asked, return_exceptions=True)
        read: list[FiguresRead] = []
        for answer in answers:
            if isinstance(answer, FiguresRead):
                read.append(answer)
            elif isinstance(answer, BaseException) and not isinstance(answer, NovacronError):
                raise answer
        return read


def _expect(answer: PeerAnswer, kind: type[Answer]) -> Answer:
    if isinstance(answer, PeerRefused):
        raise error_of(answer.problem)
    if not isinstance(answer, kind):
        raise Unavailable("the replica sent an unexpected response")
    return answer

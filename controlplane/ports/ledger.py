"""Defines how forecasts, recommendations and costs read the ledger."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from datetime import date, datetime
from typing import Protocol, TypeVar

from msgspec import Struct

from shared.records.ledger import Day, Room

T = TypeVar("T")


class LedgerFaults(Struct, frozen=True):
    """Why this replica cannot write its files, and the closed days that no replica has."""

    unwritable: str = ""
    missing: tuple[date, ...] = ()


class LedgerReader(Protocol):
    """Any replica answers, also for the days that are not closed yet.

    Its methods raise Unavailable if a day may exist that this replica can neither read nor get.
    """

    def begun_at(self) -> datetime | None:
        """Return the first moment that the ledger still has; None if it has not begun."""
        ...

    async def read(self, first: date, last: date, work: Callable[[Iterator[Day]], T]) -> T:
        """Return what ``work`` makes of the days from ``first`` to ``last``, oldest first.

        ``work`` runs off the event loop, and days are read lazily. Days before the start of the
        ledger and after today are omitted.
        """
        ...

    async def read_capacities(
        self, first: date, work: Callable[[Iterator[tuple[date, Room]]], T]
    ) -> T:
        """Apply ``work`` to each day's capacity since ``first``, as ``read`` does.

        This is much faster than ``read``, and omits days with no recorded capacity.
        """
        ...

    async def current_capacity(self) -> Room:
        """Return each node's current capacity."""
        ...

    def faults(self) -> LedgerFaults: ...

    def recent_files(self) -> AsyncIterator[tuple[date, bytes]]:
        """Yield this replica's intact files of the last closed days, for a backup; never raises."""
        ...

    def closed_days(self) -> list[date]:
        """Return the closed days that are retained, oldest first."""
        ...

    async def closed_file(self, day: date) -> bytes:
        """Return a closed day's file, if need be from a peer; no bytes if no replica has it."""
        ...


class NoLedger:
    """A ledger that has not begun."""

    def begun_at(self) -> datetime | None:
        return None

    async def read(self, first: date, last: date, work: Callable[[Iterator[Day]], T]) -> T:
        return work(iter(()))

    async def read_capacities(
        self, first: date, work: Callable[[Iterator[tuple[date, Room]]], T]
    ) -> T:
        return work(iter(()))

    async def current_capacity(self) -> Room:
        return ()

    def faults(self) -> LedgerFaults:
        return LedgerFaults()

    async def recent_files(self) -> AsyncIterator[tuple[date, bytes]]:
        for each in tuple[tuple[date, bytes], ...]():
            yield each

    def closed_days(self) -> list[date]:
        return []

    async def closed_file(self, day: date) -> bytes:
        return b""


class LedgerReplication(Struct, frozen=True, kw_only=True):
    """What the rest of a replica needs to know of its ledger files.

    ``filed_seq`` returns up to which entry the files cover history, or None without a ledger: later
    entries must not be deleted. ``day_file`` returns the file of a day for a peer, or no bytes.
    """

    filed_seq: Callable[[], Awaitable[int | None]]
    day_file: Callable[[date], Awaitable[bytes]]

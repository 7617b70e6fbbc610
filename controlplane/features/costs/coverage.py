"""Says which times of a month the ledger lacks, and whether the month is final."""

from __future__ import annotations

from datetime import date
from enum import StrEnum
from typing import NamedTuple

from controlplane.features.costs.prices import seconds_in_month
from shared.records.ledger import Day, day_of, start_of


class Reason(StrEnum):
    NOT_BEGUN = "not_begun"
    UNKNOWN = "unknown"
    MISSING = "missing"


class NotCounted(NamedTuple):
    start_s: int
    end_s: int
    reason: Reason


def last_day_of(first: date) -> date:
    """Return the last day of the month that begins on ``first``."""
    return day_of(start_of(first) + seconds_in_month(first) - 1)


class Coverage:
    """Follows the days of a month, oldest first."""

    def __init__(self, first: date, now_s: int) -> None:
        self.start_s = start_of(first)
        self._month_end_s = self.start_s + seconds_in_month(first)
        self._now_s = min(now_s, self._month_end_s)
        self._until_s: int | None = None
        self._are_closed = True
        self._gaps: list[NotCounted] = []

    @property
    def end_s(self) -> int:
        return self._now_s if self._until_s is None else self._until_s

    @property
    def is_final(self) -> bool:
        return self._are_closed and self.end_s == self._month_end_s

    def add(self, day: Day) -> None:
        if self._until_s is None:
            self._lacks(self.start_s, day.start_s, Reason.NOT_BEGUN)
        else:
            self._lacks(self._until_s, day.start_s, Reason.UNKNOWN)
        if day.is_missing:
            self._lacks(day.start_s, day.end_s, Reason.MISSING)
        else:
            for gap in day.gaps:
                self._lacks(gap.start_s, gap.end_s, Reason.UNKNOWN)
        self._until_s = day.end_s
        # A day's file can come back, as from a copy of the folder.
        self._are_closed &= day.is_closed and not day.is_missing

    def gaps(self) -> tuple[NotCounted, ...]:
        if self._until_s is None:
            return (NotCounted(self.start_s, self.end_s, Reason.NOT_BEGUN),)
        return tuple(self._gaps)

    def _lacks(self, start_s: int, end_s: int, reason: Reason) -> None:
        """Note a time, as one with the time before it if that has the same reason."""
        if start_s >= end_s:
            return
        if self._gaps and self._gaps[-1][1:] == (start_s, reason):
            start_s = self._gaps.pop().start_s
        self._gaps.append(NotCounted(start_s, end_s, reason))

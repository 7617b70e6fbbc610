"""Defines a port for the date and for elapsed time.

Code waits with ``asyncio.sleep`` and ``asyncio.timeout`` on the loop's clock, which the simulation
replaces. This port has the two other kinds of time: the date, which records contain and no decision
compares across machines, and elapsed time that includes suspension, which leases need.
"""

from __future__ import annotations

import time
from datetime import UTC, datetime
from typing import Protocol


class Clock(Protocol):
    def now(self) -> datetime:
        """Return the date in UTC; for people, never for safety."""
        ...

    def boottime_s(self) -> float:
        """Return seconds that include the machine's sleep; only differences have meaning."""
        ...


class SystemClock:
    """The machine's own clocks."""

    def now(self) -> datetime:
        return datetime.now(UTC)

    def boottime_s(self) -> float:
        return time.clock_gettime(time.CLOCK_BOOTTIME)

"""Lets one report be made at a time, and only a few wait."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from shared.errors import Overloaded

# With 5,000 VMs the last of them has its answer within some seconds.
REPORTS_MAX = 12
# So one script cannot keep all others out.
REPORTS_OF_ONE_MAX = 4


class ReportLimiter:
    """Reports read a month of the ledger each, which takes a thread and much memory."""

    def __init__(self) -> None:
        self._lock = asyncio.Lock()
        self._askers: list[str] = []

    @asynccontextmanager
    async def report_slot(self, asker: str) -> AsyncIterator[None]:
        """Wait until earlier reports are made. Raises Overloaded."""
        if self._askers.count(asker) >= REPORTS_OF_ONE_MAX:
            raise Overloaded(
                f"you already have {REPORTS_OF_ONE_MAX} reports in progress: wait for them to "
                "finish"
            )
        if len(self._askers) >= REPORTS_MAX:
            raise Overloaded(
                f"this replica is already generating {REPORTS_MAX} reports: try again later"
            )
        self._askers.append(asker)
        try:
            async with self._lock:
                yield
        finally:
            self._askers.remove(asker)

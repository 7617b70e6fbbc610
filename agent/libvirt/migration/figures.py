"""Caches the statistics of completed outgoing migrations, which libvirt sends as events."""

from __future__ import annotations

import asyncio
import contextlib
from typing import Any

from agent.libvirt.migration import live
from shared.journals.migration import MigrationFigures

# Statistics are read right after a migration, and a node migrates two guests out at a time.
FIGURES_CACHED_MAX = 64
# libvirt sends them on another connection than the call's result: milliseconds before or after it,
# and later on a busy node.
FIGURES_WAIT_S = 5.0


class FiguresCache:
    """Holds the statistics of the last outgoing migration of each domain, by its name."""

    def __init__(self) -> None:
        self._figures: dict[str, MigrationFigures] = {}
        self._arrived = asyncio.Event()

    def get(self, name: str) -> MigrationFigures | None:
        return self._figures.get(name)

    def forget(self, name: str) -> None:
        self._figures.pop(name, None)

    async def wait_for(self, name: str) -> None:
        """Return once a domain's statistics have arrived, or after FIGURES_WAIT_S."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(FIGURES_WAIT_S):
                while name not in self._figures:
                    self._arrived.clear()
                    await self._arrived.wait()

    def record_job(self, name: str, figures: dict[str, Any]) -> None:
        if not live.has_left(figures):
            return
        self._figures.pop(name, None)
        self._figures[name] = live.figures_of(figures)
        while len(self._figures) > FIGURES_CACHED_MAX:
            self._figures.pop(next(iter(self._figures)))
        self._arrived.set()

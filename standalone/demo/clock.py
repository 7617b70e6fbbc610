"""Provides a clock that starts in the past, and an event loop that can skip idle time."""

from __future__ import annotations

import asyncio
import selectors
from collections.abc import Callable
from datetime import datetime, timedelta

from shared.runtime.clock import SystemClock

# A loop that receives nothing for IDLE_S advances by SKIP_S.
IDLE_S = 0.001
SKIP_S = 0.25


class DemoClock(SystemClock):
    """Lags behind the system's clock until it has caught up; it never runs ahead or backwards.

    A *jump* changes only the date. A *skip* also advances elapsed time, so timers fire and the
    control plane's loops run. The event loop skips while ``may_skip`` is set and returns true.
    """

    def __init__(self, lag: timedelta) -> None:
        self.lag = lag
        self.skipped_s = 0.0
        self.may_skip: Callable[[], bool] | None = None

    def now(self) -> datetime:
        return super().now() - self.lag

    def boottime_s(self) -> float:
        return super().boottime_s() + self.skipped_s

    def jump_to(self, moment: datetime) -> None:
        self.lag = max(timedelta(), min(self.lag, super().now() - moment))

    def skip(self) -> None:
        self.skipped_s += SKIP_S
        self.lag = max(timedelta(), self.lag - timedelta(seconds=SKIP_S))


class SkippingLoop(asyncio.SelectorEventLoop):
    def __init__(self, clock: DemoClock) -> None:
        self._demo_clock = clock
        super().__init__(_SkippingSelector(clock))

    def time(self) -> float:
        return super().time() + self._demo_clock.skipped_s


class _SkippingSelector(selectors.DefaultSelector):
    def __init__(self, clock: DemoClock) -> None:
        super().__init__()
        self._clock = clock

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        may_skip = self._clock.may_skip
        if timeout == 0 or may_skip is None or not may_skip():
            return super().select(timeout)
        events = super().select(IDLE_S)
        if not events:
            self._clock.skip()
        return events

"""Queues keys: each waits at most once, and one worker at a time works on it.

This is the lock of a VM: only the worker that has taken its key acts on it. A key that is added
while a worker has it comes back afterwards. The number of keys bounds the queue.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterator, Set
from contextlib import contextmanager


class WorkQueue:
    def __init__(self) -> None:
        self._waiting: deque[str] = deque()
        self._queued: set[str] = set()
        self._working: set[str] = set()
        self._again: set[str] = set()
        self._timers: dict[str, asyncio.TimerHandle] = {}
        self._deadlines: dict[tuple[str, float], asyncio.TimerHandle] = {}
        self._available = asyncio.Event()
        self._observed: list[set[str]] = []
        self._awaited: list[tuple[set[str], asyncio.Event]] = []
        self._is_slow: Callable[[str], bool] = lambda _: False
        self._slow_max = 1
        self._slow: set[str] = set()

    def limit(self, is_slow: Callable[[str], bool], at_once_max: int) -> None:
        """Let only so many workers have keys that may be slow; other keys overtake the rest."""
        self._is_slow, self._slow_max = is_slow, at_once_max

    def add(self, key: str) -> None:
        if key in self._working:
            self._again.add(key)
        elif key not in self._queued:
            self._queued.add(key)
            self._waiting.append(key)
            self._available.set()

    def add_after(self, key: str, delay_s: float) -> None:
        """Add a key later; of several delays the shortest counts, so ask again in each pass."""
        loop = asyncio.get_running_loop()
        pending = self._timers.get(key)
        if pending is not None and pending.when() <= loop.time() + delay_s:
            return
        if pending is not None:
            pending.cancel()
        self._timers[key] = loop.call_later(delay_s, self._due, key)

    def add_at(self, key: str, time_s: float) -> None:
        """Add a key at a time of the event loop, even if it is also added before that."""
        deadline = key, time_s
        if deadline not in self._deadlines:
            loop = asyncio.get_running_loop()
            self._deadlines[deadline] = loop.call_at(time_s, self._deadline_passed, deadline)

    async def take(self) -> str:
        """Return the next key; no other worker gets it until ``done``."""
        while (key := self._next()) is None:
            self._available.clear()
            await self._available.wait()
        self._waiting.remove(key)
        if self._is_slow(key):
            self._slow.add(key)
        self._queued.discard(key)
        self._working.add(key)
        for touched in self._observed:
            touched.add(key)
        return key

    def done(self, key: str) -> None:
        self._working.discard(key)
        if key in self._slow:
            self._slow.discard(key)
            self._available.set()
        for left, ended in self._awaited:
            left.discard(key)
            if not left:
                ended.set()
        if key in self._again:
            self._again.discard(key)
            self.add(key)

    def is_processing(self, key: str) -> bool:
        """Return whether a worker has a key at this moment."""
        return key in self._working

    async def finished(self) -> None:
        """Return once every key that a worker has at this moment is done."""
        left, ended = set(self._working), asyncio.Event()
        if not left:
            return
        waiting = (left, ended)
        self._awaited.append(waiting)
        try:
            await ended.wait()
        finally:
            self._awaited = [other for other in self._awaited if other is not waiting]

    @contextmanager
    def touched(self) -> Iterator[Set[str]]:
        """Yield the keys that a worker has at any moment from here to the end of the block."""
        touched = set(self._working)
        self._observed.append(touched)
        try:
            yield touched
        finally:
            self._observed = [other for other in self._observed if other is not touched]

    def close(self) -> None:
        for timer in (*self._timers.values(), *self._deadlines.values()):
            timer.cancel()
        self._timers.clear()
        self._deadlines.clear()

    def _next(self) -> str | None:
        has_slot = len(self._slow) < self._slow_max
        return next((key for key in self._waiting if has_slot or not self._is_slow(key)), None)

    def _due(self, key: str) -> None:
        self._timers.pop(key, None)
        self.add(key)

    def _deadline_passed(self, deadline: tuple[str, float]) -> None:
        del self._deadlines[deadline]
        self.add(deadline[0])

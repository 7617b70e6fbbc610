"""Keeps costly answers for some seconds, so that many clients cost no more than one."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Hashable
from typing import Generic, TypeVar

from msgspec import Struct

from shared.runtime.clock import Clock

T = TypeVar("T")


class _Cached(Struct, Generic[T], frozen=True):
    until_s: float
    answer: T


class TtlCache(Generic[T]):
    """Answers by key. A caller that comes while one is made waits for that one.

    ``cost_factor``: a result is cached for at least this multiple of its computation time.
    """

    def __init__(self, ttl_s: float, cost_factor: float = 0.0) -> None:
        self._ttl_s = ttl_s
        self._cost_factor = cost_factor
        self._cache: dict[Hashable, _Cached[T]] = {}
        self._making: dict[Hashable, asyncio.Lock] = {}

    async def get(self, clock: Clock, key: Hashable, make: Callable[[], Awaitable[T]]) -> T:
        """Return the answer for a key, or make it if it is missing or too old."""
        making = self._making.setdefault(key, asyncio.Lock())
        try:
            async with making:
                now_s = clock.boottime_s()
                cached = self._cache.get(key)
                if cached is None or now_s >= cached.until_s:
                    self._forget(now_s)
                    answer = await make()
                    took_s = clock.boottime_s() - now_s
                    ttl_s = max(self._ttl_s, self._cost_factor * took_s)
                    cached = self._cache[key] = _Cached(now_s + ttl_s, answer)
                return cached.answer
        finally:
            if not making.locked() and self._making.get(key) is making:
                del self._making[key]

    def _forget(self, now_s: float) -> None:
        old = [key for key, cached in self._cache.items() if now_s >= cached.until_s]
        for key in old:
            del self._cache[key]

"""Repeats calls to a provider, waits for it, and runs calls in parallel."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from typing import TypeVar

from shared.errors import CloudNotAsked, CloudRefused, CloudThrottled, CloudUnreachable
from shared.providers.transport import NotConnected
from vault.importer.frames import SourceRequestFailed

T = TypeVar("T")
R = TypeVar("R")

PARALLEL = 16
# EBS may deny a new snapshot for two minutes.
RETRY_LIMIT_S = 150.0
# The first snapshot of a large volume takes hours.
READY_LIMIT_S = 24 * 3600.0
PAUSE_FIRST_S, PAUSE_MAX_S = 0.05, 10.0


def is_transient(error: Exception) -> bool:
    """Return whether an error may pass by itself, unlike a forbidden host or a failed login."""
    if isinstance(error, CloudNotAsked):
        return isinstance(error, CloudThrottled | NotConnected)
    return isinstance(error, CloudUnreachable)


def retried(call: Callable[[], T], also: Callable[[Exception], bool] = lambda _: False) -> T:
    """Repeat an idempotent call after transient errors, and after those that ``also`` accepts."""
    for _ in _attempts(RETRY_LIMIT_S):
        try:
            return call()
        except (CloudRefused, CloudUnreachable) as error:
            if not (is_transient(error) or also(error)):
                raise
    return call()


def awaited(read: Callable[[], T | None], what: str, limit_s: float = READY_LIMIT_S) -> T:
    """Return the first result that is not None. ``what`` describes a wait that has failed."""
    for _ in _attempts(limit_s):
        if (found := retried(read)) is not None:
            return found
    raise SourceRequestFailed(f"{what} after {limit_s / 60:g} minutes: check it at the provider")


def in_parallel(call: Callable[[T], R], items: Iterable[T]) -> Iterator[R]:
    """Yield the results in order. After an error, the process must end without waiting."""
    pool, running = ThreadPoolExecutor(PARALLEL), deque[Future[R]]()
    for item in items:
        running.append(pool.submit(call, item))
        if len(running) > 2 * PARALLEL:
            yield running.popleft().result()
    while running:
        yield running.popleft().result()
    pool.shutdown()


def _attempts(limit_s: float) -> Iterator[None]:
    until_s, pause_s = time.monotonic() + limit_s, PAUSE_FIRST_S
    while time.monotonic() < until_s:
        yield
        time.sleep(pause_s)
        pause_s = min(2 * pause_s, PAUSE_MAX_S)

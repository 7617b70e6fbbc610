"""Computes the delays between retries: exponential back-off, with or without jitter."""

from __future__ import annotations

import itertools
import random
from collections.abc import Iterator
from datetime import timedelta
from typing import TypeVar

from msgspec import Struct

Delay = TypeVar("Delay", float, timedelta)

# Enough to reach any cap; more could overflow a timedelta.
_DOUBLINGS_MAX = 24


def backoff_delay(failures: int, first: Delay, cap: Delay | None = None) -> Delay:
    """Return the delay after ``failures`` in a row: ``first``, doubled for each further failure."""
    factor: int = 2 ** min(failures - 1, _DOUBLINGS_MAX)
    return first * factor if cap is None else min(cap, first * factor)


def backoff_delays(first_s: float, cap_s: float) -> Iterator[float]:
    """Yield the delay after each failure in a row, without jitter."""
    yield first_s
    for failures in itertools.count(2):
        yield backoff_delay(failures, first_s, cap_s)


class Backoff(Struct, frozen=True):
    """Delays that double from ``first_s`` to ``cap_s``; each is drawn between zero and that.

    The jitter is full so that clients that fail together do not retry together.
    """

    first_s: float
    cap_s: float

    def delays(self, rng: random.Random) -> Iterator[float]:
        """Yield the delay after each failure in a row."""
        for bound_s in backoff_delays(self.first_s, self.cap_s):
            yield rng.uniform(0, bound_s)

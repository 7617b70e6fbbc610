"""Tests back-off: bounded, growing, and with jitter."""

from __future__ import annotations

import random
from datetime import timedelta
from itertools import islice

from shared.runtime.retry import Backoff, backoff_delay, backoff_delays


def test_delays_double_up_to_the_cap() -> None:
    bounds = [0.0] * 8
    for seed in range(2000):
        delays = Backoff(first_s=1.0, cap_s=30.0).delays(random.Random(seed))
        bounds = [max(pair) for pair in zip(bounds, islice(delays, 8), strict=True)]

    assert [round(bound) for bound in bounds] == [1, 2, 4, 8, 16, 30, 30, 30]


def test_backoff_delays_differ_between_clients() -> None:
    first, second = (Backoff(1.0, 30.0).delays(random.Random(seed)) for seed in (1, 2))
    assert list(islice(first, 5)) != list(islice(second, 5))


def test_delays_without_jitter_double_up_to_the_cap() -> None:
    delays = backoff_delays(0.5, 3.0)
    assert [next(delays) for _ in range(5)] == [0.5, 1.0, 2.0, 3.0, 3.0]
    assert backoff_delay(3, timedelta(seconds=20)) == timedelta(seconds=80)


def test_many_failures_do_not_overflow_the_delay() -> None:
    assert backoff_delay(10**6, timedelta(hours=1), timedelta(days=1)) == timedelta(days=1)

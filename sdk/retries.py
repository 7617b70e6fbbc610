"""Decides which requests are repeated, and after which delays."""

from __future__ import annotations

import random
import re
import time
from collections.abc import Iterator
from typing import Protocol

from .errors import ApiError, ClientError, RateLimited, Unreachable, Untrusted
from .replicas import ConnectionLost
from .route_facts import UNREPEATABLE

# Their delays add up to between 5 and 10 s, which bridges one election (5 s).
ATTEMPTS = 6
FIRST_DELAY_S = 0.4
DELAY_MAX_S = 4.0
# A request over the account's limit is sent again, as Retry-After says, for so long.
OVER_LIMIT_S = 300.0
# A backup's helper may wait five minutes for another one's place, and boot for as long.
HELPER_START_S = 600.0
# What a replica without a leader or etcd responds, and a proxy without a replica.
UNAVAILABLE = frozenset({502, 503, 504})


class Clock(Protocol):
    def monotonic_s(self) -> float: ...

    def sleep(self, seconds: float, /) -> None: ...


class SystemClock:
    def monotonic_s(self) -> float:
        return time.monotonic()

    def sleep(self, seconds: float, /) -> None:
        time.sleep(seconds)


def delays(rng: random.Random) -> Iterator[float]:
    """Yield the delay after each failure in a row; random, so that clients do not retry at once."""
    bound_s = FIRST_DELAY_S
    while True:
        yield rng.uniform(bound_s / 2, bound_s)
        bound_s = min(2 * bound_s, DELAY_MAX_S)


def is_repeatable(method: str, target: str) -> bool:
    """Return whether a request may be sent again although it may have been carried out."""
    request = f"{method} {target.partition('?')[0]}"
    return method == "GET" or not re.fullmatch(
        "|".join(UNREPEATABLE).replace("{}", "[^/]+"), request
    )


def is_temporary(error: ClientError) -> bool:
    """Return whether the same request may succeed in a few seconds."""
    if isinstance(error, RateLimited):
        return False  # It has been waited for already.
    if isinstance(error, ApiError):
        if error.problem.code == "source_unreachable":
            return False  # No election explains it, and each attempt can take most of a minute.
        if error.problem.code == "helper_starting":
            return False  # It has been waited for already.
        return error.problem.retryable or error.problem.status in UNAVAILABLE
    return isinstance(error, Unreachable) and not isinstance(error, Untrusted)


def is_cell_away(error: ClientError) -> bool:
    """Return whether the hub has already tried each replica of another cell."""
    return isinstance(error, ApiError) and error.problem.code == "cell_unreachable"


def leaves_outcome_open(error: ClientError) -> bool:
    """Return whether a write may have been made despite this error."""
    if isinstance(error, ApiError):
        is_from_proxy = not error.problem.code and error.problem.status in UNAVAILABLE
        return is_from_proxy or error.problem.code == "outcome_unknown"
    return isinstance(error, ConnectionLost)

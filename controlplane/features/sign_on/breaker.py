"""Leaves a provider alone that has failed again and again, and remembers the cause."""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import contextmanager

from controlplane.features.sign_on.port import PartialFailure
from shared.errors import ProviderFailed
from shared.runtime.clock import Clock

FAILURES_MAX = 5
PAUSE_S = 30.0
# Bounds the connections and processes that wait for a slow provider.
CALLS_MAX = 32


class Breaker:
    """Counts the failures in a row of each step, so that one which works hides none that fails."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._failures: dict[str, tuple[int, str]] = {}
        self._until_s = -math.inf
        self._calls = 0

    @property
    def problem(self) -> str:
        """Why the last step has failed that has not worked since; empty without one."""
        return next(reversed(self._failures.values()), (0, ""))[1]

    def check(self) -> None:
        """Raise ProviderFailed while the provider is left alone."""
        left_s = self._until_s - self._clock.boottime_s()
        if left_s > 0:
            raise ProviderFailed(f"{self.problem} (next attempt in {math.ceil(left_s)} s)")

    @contextmanager
    def step(self, name: str) -> Iterator[None]:
        """Guard a call to the provider. Raises ProviderFailed.

        Other errors, such as a wrong password, count for nothing: strangers can cause them. A
        PartialFailure is reported as the ``problem``, but causes no pause.
        """
        self.check()
        if self._calls >= CALLS_MAX:
            raise ProviderFailed(f"{CALLS_MAX} requests to it are still pending: retry later")
        self._calls += 1
        try:
            yield
        except PartialFailure as failed:
            self._failures.pop(name, None)
            self._failures[name] = (0, str(failed))
            raise
        except ProviderFailed as failed:
            count = self._failures.pop(name, (0, ""))[0] + 1
            self._failures[name] = (count, str(failed))
            if count >= FAILURES_MAX:
                self._until_s = self._clock.boottime_s() + PAUSE_S
            raise
        else:
            self._failures.pop(name, None)
            if not self._failures:
                self._until_s = -math.inf
        finally:
            self._calls -= 1

"""Caches the inputs and results of forecasts, so that most requests need only a lookup."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Hashable
from typing import Generic, TypeVar

from controlplane.features.forecast.amounts import DemandHistory, Subject
from controlplane.features.forecast.cpu_use import NodeUse
from controlplane.features.forecast.outlook import Outlook

Value = TypeVar("Value")

# Distinct queries whose results are cached: the alert's, and those of a few users.
ANSWERS_MAX = 8


class ResultCache(Generic[Value]):
    """The last few results by their questions. One is made at a time, and none that has failed."""

    def __init__(self, count_max: int) -> None:
        self._count_max = count_max
        self._values: dict[Hashable, Value] = {}
        self._making = asyncio.Lock()

    async def get(self, question: Hashable, make: Callable[[], Awaitable[Value]]) -> Value:
        if question not in self._values:
            async with self._making:
                if question not in self._values:
                    self._values[question] = await make()
        self._values[question] = value = self._values.pop(question)
        if len(self._values) > self._count_max:
            del self._values[next(iter(self._values))]
        return value


class ForecastCache:
    """A replica's days of each subject, their outlooks, and the CPU use of nodes by their ids."""

    def __init__(self) -> None:
        self.pasts = ResultCache[dict[Subject, DemandHistory]](ANSWERS_MAX)
        self.outlooks = ResultCache[dict[Subject, Outlook]](ANSWERS_MAX)
        self.cpu_use = ResultCache[dict[str, NodeUse]](1)

"""Runs the work of orders beside the queries that ask for it, which are answered at once."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable

from shared.derived.problems import problem_of
from shared.errors import NovacronError
from shared.messages.standby_orders import StandbyOrder, StandbyWork
from shared.messages.vault import Stage
from shared.runtime.tracing import bind

log = logging.getLogger("agent.standby.works")

# An answer waits so long for the work's end, so that the leader learns of it at once.
ANSWER_WITHIN_S = 0.5


class Work:
    """The work of one order. ``state`` is its answer until it has ended."""

    task: asyncio.Task[StandbyWork]

    def __init__(self, order: StandbyOrder) -> None:
        self.order = order
        self.state = StandbyWork(stage=Stage.WORKING)


class Jobs:
    """Has at most one work for each key, such as a series."""

    def __init__(self) -> None:
        self._jobs: dict[str, Work] = {}

    def get(self, key: str) -> Work | None:
        return self._jobs.get(key)

    async def answer(
        self,
        key: str,
        order: StandbyOrder,
        do: Callable[[Work], Awaitable[StandbyWork]],
        *,
        once: bool = False,
    ) -> StandbyWork:
        """Return the state of an order's work; begin it after the end of another of this key.

        Its result is given once, and the order is carried out again if it is repeated after that;
        with ``once``, the result is repeated.
        """
        work = self._jobs.get(key)
        if work is None or work.order != order:
            earlier, work = work, Work(order)
            self._jobs[key] = work
            if earlier is not None and not earlier.task.cancelling():
                earlier.task.cancel()
            work.task = asyncio.create_task(_run(work, earlier, do))
        await asyncio.wait({work.task}, timeout=ANSWER_WITHIN_S)
        if not work.task.done() or work.task.cancelled():
            return work.state
        if not once and self._jobs.get(key) is work:
            del self._jobs[key]
        return work.task.result()

    async def close(self) -> None:
        tasks = [each.task for each in self._jobs.values()]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


def failure(error: NovacronError) -> StandbyWork:
    return StandbyWork(stage=Stage.FAILED, problem=problem_of(error))


async def _run(
    work: Work, earlier: Work | None, do: Callable[[Work], Awaitable[StandbyWork]]
) -> StandbyWork:
    bind(vm=work.order.vm)
    if earlier is not None:
        try:
            await asyncio.wait({earlier.task})
        except asyncio.CancelledError:
            await asyncio.wait({earlier.task})  # the next work waits for this one alone
            raise
    try:
        return await do(work)
    except NovacronError as error:
        log.warning("%s: work for its standby has failed: %s", work.order.vm, error)
        return failure(error)

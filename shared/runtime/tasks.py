"""Ends tasks and processes together, in order, and never silently."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

AnyCoroutine = Coroutine[Any, Any, Any]


async def until_one_ends(*coroutines: AnyCoroutine) -> None:
    """Run all of it until the first one ends, then cancel the others and wait for them.

    Re-raises the first failure; a cancellation from outside ends all.
    """
    tasks = [asyncio.ensure_future(coroutine) for coroutine in coroutines]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
        ends = await asyncio.gather(*tasks, return_exceptions=True)
    for end in ends:
        if isinstance(end, BaseException) and not isinstance(end, asyncio.CancelledError):
            raise end


async def run_until_asked_to_stop(
    *coroutines: AnyCoroutine,
    on_hangup: Callable[[], None] | None = None,
    before_stop: Callable[[], Awaitable[None]] | None = None,
) -> None:
    """Run all of it until SIGTERM or SIGINT, then cancel it; if one ends early, all do.

    ``on_hangup`` is called for each SIGHUP, which otherwise ends the process. ``before_stop`` runs
    after the signal to stop, while all the work goes on. Re-raises the first failure; raises
    RuntimeError if a task that should run forever ended.
    """
    asked = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, asked.set)
    if on_hangup is not None:
        loop.add_signal_handler(signal.SIGHUP, on_hangup)

    async def stop() -> None:
        await asked.wait()
        if before_stop is not None:
            await before_stop()

    await until_one_ends(stop(), *coroutines)
    if not asked.is_set():
        raise RuntimeError("a task that should run for ever has ended")

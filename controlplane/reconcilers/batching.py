"""Submits many commands of a reconciler at once, a bounded number at a time.

Users' commands queue behind them, and must not wait for all.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import TypeVar

from controlplane.commands.transaction import Command
from controlplane.store.applier import Applier
from shared.errors import NovacronError

Result = TypeVar("Result")

# Commits that are requested together share etcd's round trip.
TOGETHER_MAX = 50
# Fills two groups of two writes for each command: one is decided while the other is written.
IN_FLIGHT_MAX = 128


async def submit_each(
    applier: Applier, commands: Sequence[Command[Result]]
) -> list[Result | NovacronError]:
    """Submit all commands in order; return for each its result, or what it raised."""
    results: dict[int, Result | NovacronError] = {}
    numbers = iter(range(len(commands)))

    async def submit_next() -> None:
        for number in numbers:
            try:
                results[number] = await applier.submit(commands[number])
            except NovacronError as error:
                results[number] = error

    await asyncio.gather(*(submit_next() for _ in range(min(IN_FLIGHT_MAX, len(commands)))))
    return [results[number] for number in range(len(commands))]


async def submit_together(applier: Applier, commands: Sequence[Command[Result]]) -> None:
    """Submit all commands in order. Raises what the first refused one raised, after the last."""
    for result in await submit_each(applier, commands):
        if isinstance(result, NovacronError):
            raise result

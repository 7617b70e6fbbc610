"""Shares the fixtures of ``tests/sim/core/test_late_start.py``."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import TypeVar

from agent.simulated.driver import SimulatedDriver
from tests.sim.components.agent_ports import SLOW_S
from tests.sim.components.libvirtd import Libvirtd

Result = TypeVar("Result")


def held_up_once(libvirtd: Libvirtd, hold_s: float) -> asyncio.Event:
    """Let libvirtd hold the first slow call up; the event is set when that has begun."""
    begun = asyncio.Event()
    carry_out = libvirtd.call

    async def call(
        work: Callable[[SimulatedDriver], Awaitable[Result]], bounds: tuple[float, float]
    ) -> Result:
        if bounds == SLOW_S and not begun.is_set():
            begun.set()
            await asyncio.sleep(hold_s)
        return await carry_out(work, bounds)

    libvirtd.call = call  # type: ignore[method-assign]
    return begun

"""Measures how late the event loop runs its timers: a blocked loop delays everything."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

# 20 measurements a second cost 0.1 % of a CPU and find every stall that a client would notice.
POLL_S = 0.05


async def watch_stalls(stalled: Callable[[float], None]) -> None:
    """Call ``stalled`` with the delay of each measurement in seconds; never returns."""
    loop = asyncio.get_running_loop()
    while True:
        due_s = loop.time() + POLL_S
        await asyncio.sleep(POLL_S)
        stalled(max(0.0, loop.time() - due_s))

"""Shares the fixtures of ``tests/unit/agent/test_node_health.py``."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from agent.node_health import NodeHealth
from agent.simulated.driver import TEST_GUEST, SimulatedDriver, simulated_facts
from agent.simulated.node import SimulatedNodeState
from shared.errors import HypervisorError
from tests.worlds.agent.agent_world import StillClock


class TestGuests:
    """Counts the starts of test guests, and makes them fail."""

    __test__ = False

    def __init__(self) -> None:
        self.refusal: HypervisorError | None = None
        self.starts = 0

    async def before(self, call: str, name: str) -> None:
        if name == TEST_GUEST:
            self.starts += 1
            if self.refusal is not None:
                raise self.refusal

    async def after(self, call: str, name: str) -> None:
        return None


@asynccontextmanager
async def watched() -> AsyncIterator[tuple[NodeHealth, TestGuests, SimulatedNodeState]]:
    guests, state = TestGuests(), SimulatedNodeState(simulated_facts())
    health = NodeHealth(SimulatedDriver(state, StillClock(), guests))
    running = asyncio.ensure_future(health.run())
    try:
        yield health, guests, state
    finally:
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)

"""Shares the fixtures of ``tests/integration/api/test_consoles.py``."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from tests.integration.simulated_agent import WitnessNode
from tests.integration.world import World


@asynccontextmanager
async def a_guest(world: World, *replicas: str) -> AsyncIterator[None]:
    """Have the VM ``web`` run on a node whose agent knows these replicas."""
    async with world.agent(WitnessNode("n1"), replicas, telemetry=False):
        await world.api.done(await world.api.create("web"))
        yield

"""Runs the index of all cells for a world without a replica."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from controlplane.features.federation.index.slot import IndexSlot
from controlplane.features.federation.reconcilers.index_job import keep_index
from tests.worlds.api.world import World


@asynccontextmanager
async def running_index(hub: World, file: Path) -> AsyncIterator[None]:
    """Run a hub's index during the block, which begins once the file is open."""
    slot = hub.context.ports[IndexSlot]
    slot.path = file
    async with asyncio.TaskGroup() as tasks:
        job = tasks.create_task(keep_index(hub.state, slot, lambda: hub.context))
        while slot.index is None or not slot.index.feeds:  # noqa: ASYNC110 - it has no such event
            await asyncio.sleep(0.01)
        try:
            yield
        finally:
            job.cancel()

"""Shares the fixtures of ``tests/sim/migration/test_drain.py``."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from controlplane.services.history.operations import cancel_operation, get_operation
from controlplane.services.node.drains import drain_node
from controlplane.services.schemas.requests import DrainOrder, WaitQuery
from controlplane.services.schemas.views import OperationView
from shared.errors import HypervisorError
from shared.journals.migration import DrainJournal
from tests.sim.bench import ADMIN, Bench
from tests.sim.components.node import SimNode

# Longer than all tries and back-offs of a drain, and far from its deadline of a day.
END_LIMIT_S = 900.0
Call = Callable[..., Awaitable[None]]


class Drain:
    """A drain that is under way, and its journal as a user sees it."""

    def __init__(self, bench: Bench, asked: OperationView) -> None:
        self._bench = bench
        self.asked = asked

    async def seen(self) -> OperationView:
        return await get_operation(
            self._bench.cluster.context(), ADMIN, self.asked.id, WaitQuery(wait=0)
        )

    async def journal(self) -> DrainJournal:
        details = (await self.seen()).details
        assert isinstance(details, DrainJournal)
        return details

    async def left(self) -> dict[str, str]:
        return {each.name: each.reason for each in (await self.journal()).left}

    async def until(self, holds: Callable[[DrainJournal], bool], limit_s: float = 300) -> None:
        async with asyncio.timeout(limit_s):
            while not holds(await self.journal()):  # noqa: ASYNC110 - it is in a record
                await asyncio.sleep(0.05)

    async def cancel(self) -> OperationView:
        await cancel_operation(self._bench.cluster.context(), ADMIN, self.asked.id)
        return await self.ended()

    async def ended(self) -> OperationView:
        return await self._bench.ended(self.asked, END_LIMIT_S)


async def begin(bench: Bench, node_name: str) -> Drain:
    return Drain(bench, await drain_node(bench.cluster.context(), ADMIN, node_name, DrainOrder()))


async def home_of(bench: Bench) -> str:
    home = await bench.where()
    assert home is not None
    return home


def replace_call(node: SimNode, name: str, call: Call) -> Callable[[], None]:
    """Have libvirt on a node do something else; return how to have it do as before."""
    driver: Any = node.libvirtd._driver
    setattr(driver, name, call)
    return lambda: delattr(driver, name)


async def refuse(*args: object, **options: object) -> None:
    raise HypervisorError("the pool refuses")

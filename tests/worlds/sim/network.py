"""Shares the fixtures of ``tests/sim/harness/test_network.py``."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable

from shared.messages.protocol import SESSION_METHOD
from tests.sim.cluster import METHODS
from tests.sim.components.network import Network, Stream
from tests.sim.components.process import Process, adopt_by_context
from tests.sim.trace import Trace
from tests.sim.virtual_loop import run_virtual

ADDRESS = "server:1"


class World:
    """A client's and a server's host, one stream between them."""

    def __init__(self, seed: int = 1) -> None:
        self.network = Network(random.Random(seed), Trace(), METHODS)
        self.client = Process("client", "client.1")
        self.server = Process("server", "server.1")
        self.accepted: asyncio.Queue[Stream] = asyncio.Queue()
        self.network.listen(self.server, ADDRESS, self._serve)

    async def connect(self) -> tuple[Stream, Stream]:
        stream = await self.client.spawn(self.dial(), "dial")
        return stream, await self.accepted.get()

    async def dial(self) -> Stream:
        return await self.network.dial(ADDRESS, SESSION_METHOD)

    async def _serve(self, method: str, stream: Stream, host: str) -> None:
        assert (method, host) == (SESSION_METHOD, "client")
        self.accepted.put_nowait(stream)
        await asyncio.get_running_loop().create_future()


def run(test: Callable[[World], Awaitable[None]]) -> None:
    async def main() -> None:
        await test(World())

    run_virtual(main(), adopt_by_context)

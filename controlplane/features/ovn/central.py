"""Serves OVN's databases to the nodes: the order of a service's beginning, and its calls."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Mapping

from controlplane.features.ovn.north import North
from controlplane.features.ovn.ovsdb import Connection
from controlplane.features.ovn.port import Binding, CheckedPort
from controlplane.features.ovn.processes import Processes
from controlplane.features.ovn.settings import OvnSettings
from controlplane.features.ovn.south import LISTENERS, South, number_in
from controlplane.features.ovn.wiring import Rewiring, Wiring
from shared.errors import Unavailable

NORTH_FILE, SOUTH_FILE = "north.db", "south.db"
NORTH_SOCKET, SOUTH_SOCKET = "north.sock", "south.sock"
# 5,000 new NICs take 10 s of CPU, and a minute on an overloaded machine. A hang shows sooner.
NORTHD_LIMIT_S = 180.0


class Progress:
    """Wakes all who wait for the south database: when it changes, and when the service breaks."""

    def __init__(self) -> None:
        self.event = asyncio.Event()
        self.listener: Callable[[], None] = lambda: None

    def __call__(self) -> None:
        self.event.set()
        self.listener()


class RunningCentral:
    """Implements ``Central``. Every failure ends the programs, so no call sees half a change."""

    def __init__(
        self,
        processes: Processes,
        progress: Progress,
        *,
        north: Connection,
        south: Connection,
        south_control: Connection,
    ) -> None:
        self._processes = processes
        self._progress = progress
        self._north = North(north)
        self._south = South(south, progress)
        self._south_connection = south
        self._south_control = south_control
        self._number = 0
        self._one_at_a_time = asyncio.Lock()

    @property
    def nodes(self) -> Mapping[str, int]:
        return self._south.nodes

    @property
    def bindings(self) -> Mapping[str, Binding]:
        return self._south.bindings

    @property
    def health(self) -> Mapping[CheckedPort, bool]:
        return self._south.health

    def check(self) -> None:
        self._processes.check()

    async def prepare(self, wiring: Wiring, tunnels: Mapping[str, str], least_number: int) -> None:
        """Bring both databases to what nodes are to find."""
        async with self._ending_on_failure():
            await self._south.follow()
            self._number = max(least_number, await self._south.highest_number() + 1)
            await self._south.add_nodes(tunnels)
            await self._south.correct_hostnames()
            # With an empty north database, ovn-northd would empty the copy.
            await self._north.fill(wiring, self._number)
            databases = (f"--ovnnb-db=unix:{NORTH_SOCKET}", f"--ovnsb-db=unix:{SOUTH_SOCKET}")
            await self._processes.start("northd", "ovn-northd", *databases)
            await self._await_northd(self._number)
            await self._south.bind_ports(wiring)

    async def open(self, address: str, settings: OvnSettings) -> None:
        """Let nodes and the other replicas connect."""
        async with self._ending_on_failure():
            await self._south.set_listeners(address, settings.nodes_port, settings.copy_port)
            await self._south_control.call("ovsdb-server/add-remote", LISTENERS)
            await number_in(self._south_connection)  # it opens its ports before it answers again

    async def write(self, change: Rewiring) -> int:
        async with self._ending_on_failure():
            async with self._one_at_a_time:
                await self._south.correct_hostnames()
                number = self._number = self._number + 1
                await self._north.write(change, number)
            await self._await_northd(number)
        return number

    async def read(self) -> Wiring:
        async with self._ending_on_failure(), self._one_at_a_time:
            return await self._north.read()

    async def forget(self, node: str) -> None:
        async with self._ending_on_failure():
            await self._south.forget(node)

    async def _await_northd(self, number: int) -> None:
        try:
            async with asyncio.timeout(NORTHD_LIMIT_S):
                while self._south.number < number:
                    self._processes.check()
                    self._progress.event.clear()
                    await self._progress.event.wait()
        except TimeoutError:
            why = f"ovn-northd did not process a change within {NORTHD_LIMIT_S:g} s"
            raise Unavailable(why) from None

    @contextlib.asynccontextmanager
    async def _ending_on_failure(self) -> AsyncIterator[None]:
        self._processes.check()
        try:
            yield
        except Unavailable as error:
            raise await self._processes.fail(error) from error

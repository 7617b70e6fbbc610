"""Simulates OVN in memory, for clusters of simulated nodes: the databases of the replicas.

Nothing happens while no replica serves. While one does, a timer lets nodes and copies follow it.
``simulated_nodes.py`` has the nodes and their packets.
"""

from __future__ import annotations

import asyncio
import contextvars
import itertools
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager

from msgspec import Struct

from controlplane.features.ovn.port import NOT_INSTALLED, Binding, Central, CheckedPort, Revoked
from controlplane.features.ovn.simulated_nodes import Chassis, Linked, South, Taps
from controlplane.features.ovn.wiring import Rewiring, Wiring, difference
from shared.errors import Unavailable
from shared.parts.ovn import is_older

DEBIAN_12 = "23.03.1"
DEBIAN_13 = "25.03.0"
COPY_PORT = 6651
CALL_LIMIT_S = 10.0
# The processes end when their replica's event loop has stood still for so long.
BEAT_LIMIT_S = 3.0


class OvnTimes(Struct, frozen=True, kw_only=True):
    """Nodes poll every ``follow_s``, and need ``reconnect_s`` to find another replica."""

    follow_s: float = 0.2
    reconnect_s: float = 0.0
    start_s: float = 0.5
    write_s: float = 0.02


def _always(*_: str) -> bool:
    return True


class SimulatedOvn:
    """The OVN of one cluster. ``linked`` says whether two machines reach each other."""

    def __init__(self, linked: Linked = _always, times: OvnTimes | None = None) -> None:
        self.linked = linked
        self.replicas: dict[str, SimulatedDatabases] = {}
        self.nodes: dict[str, Chassis] = {}
        self.times = times or OvnTimes()
        # Real numbers follow the clock, so they also rise where a database was lost.
        self.numbers = itertools.count(1)
        self._followed: dict[str, SimulatedDatabases] = {}
        self._searched_s: dict[str, float] = {}
        self._timer: asyncio.TimerHandle | None = None
        # Nodes go on while the replica that set the timer is stopped, or dead.
        self._context = contextvars.copy_context()

    def add_replica(
        self, machine: str, release: str = DEBIAN_12, runs: Callable[[], bool] = _always
    ) -> SimulatedDatabases:
        """Return the port of a replica, whose event loop ``runs`` or stands still."""
        databases = SimulatedDatabases(self, machine, release, runs)
        self.replicas[f"{machine}:{COPY_PORT}"] = databases
        return databases

    def add_node(self, name: str, address: str, taps: Taps, release: str = DEBIAN_12) -> Chassis:
        node = self.nodes[name] = Chassis(name, address, release, taps, self.nodes, self.linked)
        return node

    def serving(self) -> list[SimulatedDatabases]:
        """Return the replicas to which nodes can connect: several, while one is being deposed."""
        return [replica for replica in self.replicas.values() if replica.is_serving]

    def wake(self) -> None:
        if self._timer is None:
            loop = asyncio.get_running_loop()
            self._timer = self._context.copy().run(
                loop.call_later, self.times.follow_s, self._follow
            )

    def _follow(self) -> None:
        self._timer = None
        for replica in self.serving():
            replica.check_beat()
        serving = self.serving()
        for node in self.nodes.values():
            followed = self._connect(node, serving)
            if followed is not None:
                node.follow(followed.south)
        for replica in self.replicas.values():
            replica.follow()
        if serving:
            self.wake()

    def _connect(
        self, node: Chassis, serving: list[SimulatedDatabases]
    ) -> SimulatedDatabases | None:
        """Return the replica that a node follows. It stays with one for as long as it can."""
        admitting = (each for each in serving if node.name not in each.revoked)
        reached = [db for db in admitting if node.follows and self.linked(node.name, db.machine)]
        if self._followed.get(node.name) in reached:
            return self._followed[node.name]
        self._followed.pop(node.name, None)
        searched_s = self._searched_s.pop(node.name, 0.0) + self.times.follow_s
        if reached and searched_s >= self.times.reconnect_s:
            self._followed[node.name] = reached[0]
        elif reached:
            self._searched_s[node.name] = searched_s
        return self._followed.get(node.name)


class SimulatedDatabases:
    """The port ``Databases``. ``south`` is on the replica's disk.

    Tests set ``installed``, the release or nothing; ``fault``, with which the processes fail to
    start; and ``hangs``, which lasts until they end. ``starts`` counts services and copies.
    """

    copy_port = COPY_PORT

    def __init__(
        self, ovn: SimulatedOvn, machine: str, release: str, runs: Callable[[], bool]
    ) -> None:
        self.machine = machine
        self.installed = release
        self.fault = ""
        self.hangs = False
        self.starts = 0
        self.revoked: Revoked = frozenset()
        self.south = South()
        self._ovn = ovn
        self._runs = runs
        self._down_s = 0.0
        # Set when the processes end; None while nobody has asked for any.
        self._ended: asyncio.Event | None = None
        self._changed: Callable[[], None] | None = None
        self._announced: object = None
        self._leader = ""
        # The processes that were last copied from, and their content then.
        self._source: asyncio.Event | None = None
        self._copied: object = None

    @property
    def is_running(self) -> bool:
        """Whether any process of OVN runs on the replica."""
        return self._ended is not None and not self._ended.is_set()

    @property
    def is_serving(self) -> bool:
        return self.is_running and self._changed is not None

    @property
    def is_copy_current(self) -> bool:
        leader = self._readable_leader()
        return leader is not None and self._source is leader._ended

    async def release(self) -> str:
        return self.installed

    @asynccontextmanager
    async def serve(
        self,
        wiring: Wiring,
        tunnels: Mapping[str, str],
        changed: Callable[[], None],
        revoked: Revoked = frozenset(),
    ) -> AsyncIterator[Central]:
        first = difference(Wiring(), wiring)
        async with self._processes() as ended:
            self.south.fill(first, next(self._ovn.numbers), tunnels, self.installed)
            self._changed, self._down_s, self.revoked = changed, 0.0, revoked
            self._ovn.wake()
            yield _Central(self._ovn, self, ended)

    async def copy(self, leader: str) -> None:
        async with self._processes() as ended:
            self._leader = leader
            await ended.wait()
            raise Unavailable("ovsdb-server has ended")

    def kill(self) -> None:
        """End the processes, as one does that crashes."""
        if self._ended is not None:
            self._ended.set()
        if self._changed is not None:
            self._changed()

    def lose_copy(self) -> None:
        """End the processes and delete their files."""
        self.kill()
        self.south = South()

    def check_beat(self) -> None:
        self._down_s = 0.0 if self._runs() else self._down_s + self._ovn.times.follow_s
        if self._down_s >= BEAT_LIMIT_S:
            self.kill()

    def follow(self) -> None:
        """Copy what the leader has; or, as the leader, announce what nodes have changed."""
        leader = self._readable_leader()
        self._source = None if leader is None else leader._ended
        if leader is not None and self._copied is not leader.south.flows():
            self.south, self._copied = leader.south.copy(), leader.south.flows()
        if self.is_serving and self._changed is not None:
            seen = (self.south.acked, self.south.bindings(), self.south.health())
            if seen != self._announced:
                self._announced = (dict(seen[0]), *seen[1:])
                self._changed()

    def _readable_leader(self) -> SimulatedDatabases | None:
        leader = self._ovn.replicas.get(self._leader)
        if leader is None or not (self.is_running and leader.is_serving):
            return None
        is_linked = self._ovn.linked(self.machine, leader.machine)
        return leader if is_linked and not is_older(self.installed, leader.installed) else None

    @asynccontextmanager
    async def _processes(self) -> AsyncIterator[asyncio.Event]:
        assert self._ended is None, "a replica either serves or copies"
        if not self.installed:
            raise Unavailable(NOT_INSTALLED)
        ended = self._ended = asyncio.Event()
        self.starts += 1
        try:
            await asyncio.sleep(self._ovn.times.start_s)
            if self.fault or ended.is_set():
                raise Unavailable(self.fault or "ovsdb-server has ended")
            yield ended
        finally:
            ended.set()
            self._ended = self._changed = self._announced = self._source = self._copied = None
            self._leader, self.hangs = "", False


class _Central:
    def __init__(
        self, ovn: SimulatedOvn, databases: SimulatedDatabases, ended: asyncio.Event
    ) -> None:
        self._ovn = ovn
        self._databases = databases
        self._south = databases.south
        self._ended = ended

    @property
    def nodes(self) -> Mapping[str, int]:
        return self._south.acked

    @property
    def bindings(self) -> Mapping[str, Binding]:
        return self._south.bindings()

    @property
    def health(self) -> Mapping[CheckedPort, bool]:
        return self._south.health()

    def check(self) -> None:
        if self._ended.is_set():
            raise Unavailable("ovsdb-server has ended")

    async def write(self, change: Rewiring) -> int:
        await self._call()
        number = next(self._ovn.numbers)
        self._south.write(change, number)
        return number

    async def read(self) -> Wiring:
        await self._call()
        return self._south.wiring.copy()

    async def forget(self, node: str) -> None:
        await self._call()
        self._south.forget(node)

    async def _call(self) -> None:
        await asyncio.sleep(self._ovn.times.write_s)
        if self._databases.hangs and not self._ended.is_set():
            await asyncio.sleep(CALL_LIMIT_S)
            raise Unavailable("ovn-northd does not respond")
        self.check()

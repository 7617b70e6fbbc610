"""Serves OVN's databases to the nodes for one term, and writes them from the records.

While it does not serve, nodes keep the flows that they have: guests keep running, and changes wait.
The leader never steps down because of that: replicas with the same fault would pass leadership
around forever.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable, Iterable
from contextlib import AbstractAsyncContextManager

from controlplane.commands.restored import is_recovering
from controlplane.features.ovn.port import Central, Databases, Revoked
from controlplane.features.ovn.projection import (
    nodes_cut_off_by,
    revoked_names,
    tunnels_of,
    wiring_of,
)
from controlplane.features.ovn.reconcilers.filter_changes import FilterChanges
from controlplane.features.ovn.reconcilers.writer import POLICY_KINDS, WiringWriter, wired_part
from controlplane.state.cluster_state import Changes, ClusterState
from shared.errors import Unavailable
from shared.model import Node, Record, Vm
from shared.parts.ovn import OvnState
from shared.records.admission import Admission
from shared.records.cluster import Cluster
from shared.records.coordination import Replica
from shared.records.networks import Network
from shared.records.pools import Pool

log = logging.getLogger("controlplane.reconcilers.ovn.service")

# OVN may be installed or upgraded at any time. Databases that have just failed wait as long.
AGAIN_S = 5.0
# A service that breaks after so long begins again at once.
STEADY_S = 5.0
# A leader that cannot reach etcd never learns of its successor, and nodes stay with it while it
# serves. So it stops once its lease may have expired, this long after its commits.
UNCONFIRMED_S = 2.0
# The writer's own timers are checked at this interval.
POLL_S = 1.0
# Every node answers every write, and each check takes time for every node.
PAUSE_S = 0.05
# A revoked node that still follows needs this long to release its ports and routers. Then the
# service begins again without it: ovsdb-server never forgets a CA that it has read.
LOCK_OUT_S = 10.0

Reserve = Callable[[], AbstractAsyncContextManager[None]]


class ServeOvn:
    """``condition`` is None while no network needs OVN, and ``writer`` unless it serves.

    ``why`` is the error of FAILED. ``changes`` tells of all that may change what is connected.
    """

    def __init__(
        self,
        state: ClusterState,
        databases: Databases,
        reserve: Reserve,
        led_before: Callable[[float], bool],
        replicas: Callable[[], Iterable[Replica]],
    ) -> None:
        """``reserve`` keeps the replica from copying another one's database. ``led_before`` says
        whether the term was still confirmed so many seconds ago.
        """
        self._state = state
        self._databases = databases
        self._reserve = reserve
        self._led_before = led_before
        self._replicas = replicas
        self._replica_names: set[str] = set()
        self._woken = asyncio.Event()
        self._next_writer: WiringWriter | None = None
        self._observers: list[Callable[[], None]] = []
        self.changes = Changes()
        self.filters = FilterChanges(state)
        self.condition = OvnState.STARTING if self._is_needed() else None
        self.why = ""
        self.release = ""
        self.writer: WiringWriter | None = None

    def on_change(self, observer: Callable[[], None]) -> None:
        """Call ``observer`` whenever ``changes`` tells of one."""
        self._observers.append(observer)

    async def run(self) -> None:
        """Serve whenever that is needed and safe, until cancelled."""
        self._state.observe(self._record_changed)
        try:
            while True:
                self._woken.clear()
                if self._is_needed():
                    await self._try_to_serve()
                else:
                    self._note(None)
                    await self._woken.wait()
        finally:
            self._state.unobserve(self._record_changed)

    def _is_needed(self) -> bool:
        """Outside networks count, or a gateway would keep answering for a router's addresses after
        the last overlay network was deleted.
        """
        return bool(self._state.ovn_network_ids() or self._state.outside_networks())

    async def _try_to_serve(self) -> None:
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        try:
            self.release = await self._databases.release()
            if (obstacle := self._obstacle()) is not None:
                self._note(obstacle)
                await self._until_clear()
                return
            if self.condition is not OvnState.FAILED:
                self._note(OvnState.STARTING)
            await self._serve()
        except Unavailable as error:
            was_steady = self.condition is OvnState.SERVING and loop.time() - began_s > STEADY_S
            log.warning("OVN's databases are unavailable, and are being restarted: %s", error)
            if was_steady:
                self._note(OvnState.STARTING)
            else:
                self._note(OvnState.FAILED, str(error))
                await asyncio.sleep(AGAIN_S)

    async def _until_clear(self) -> None:
        """Wait until the records hold no obstacle, or the installed release may be another."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(AGAIN_S):
                while self._obstacle() is self.condition and self._is_needed():
                    self._woken.clear()
                    await self._woken.wait()

    def _obstacle(self) -> OvnState | None:
        if not self._led_before(UNCONFIRMED_S):
            return OvnState.STARTING
        if not self.release:
            return OvnState.NOT_INSTALLED
        if is_recovering(self._state.cluster()):
            # The backup has guests where they no longer are.
            return OvnState.RECOVERING
        return OvnState.TOO_NEW if nodes_cut_off_by(self._state, self.release) else None

    def _revoked(self) -> Revoked:
        """A replica's certificate has the same common name as that of the node on its machine.

        A replica that is down stays exempt, or each outage would restart the databases twice.
        """
        self._replica_names.update(replica.name for replica in self._replicas())
        return revoked_names(self._state, self._replica_names)

    async def _serve(self) -> None:
        """Serve until there is an obstacle or no network, or other nodes are revoked.

        Raises Unavailable.
        """
        async with self._reserve():
            wiring, revoked = wiring_of(self._state), self._revoked()
            # It notes the records that change while the databases start.
            writer = self._next_writer = WiringWriter(self._state, wiring)
            try:
                async with self._databases.serve(
                    wiring, tunnels_of(self._state), self._wake, revoked
                ) as central:
                    await self._write(writer, central, revoked)
            finally:
                self._next_writer = None

    async def _write(self, writer: WiringWriter, central: Central, locked_out: Revoked) -> None:
        loop = asyncio.get_running_loop()
        agreed_s = loop.time()
        try:
            while self._is_needed() and self._obstacle() is None:
                if (revoked := self._revoked()) == locked_out:
                    agreed_s = loop.time()
                elif locked_out - revoked or loop.time() - agreed_s > LOCK_OUT_S:
                    return
                self._woken.clear()
                with self.filters.writing(writer):
                    await writer.write(central)
                self.writer = writer
                self._note(OvnState.SERVING)
                self._notify()
                await asyncio.sleep(PAUSE_S)
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(POLL_S):
                        await self._woken.wait()
        finally:
            # No migration may begin while the processes end.
            self.writer = None

    def _note(self, condition: OvnState | None, why: str = "") -> None:
        if (condition, why) == (self.condition, self.why):
            return
        if condition is not None:
            log.info("OVN's databases: %s", condition.value.replace("_", " "))
        self.condition, self.why = condition, why
        self._notify()

    def _wake(self) -> None:
        self._woken.set()
        if self.writer is None:
            self._notify()

    def _notify(self) -> None:
        self.changes.notify()
        for observer in self._observers:
            observer()

    def _record_changed(self, before: Record | None, after: Record | None) -> None:
        record = after or before
        if isinstance(record, Vm):
            if wired_part(before) == wired_part(after):
                return
        elif isinstance(record, Pool):
            if record.ceph is None:
                return
        elif not isinstance(record, (Network, Node, Admission, Cluster, *POLICY_KINDS)):
            return
        self.filters.note(before, after)
        if self._next_writer is not None:
            self._next_writer.note(before, after)
        if self.condition is not None or isinstance(record, Network):
            self._wake()

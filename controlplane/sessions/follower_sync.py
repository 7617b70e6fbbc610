"""Exchanges data between a follower and the leader periodically.

The follower reports how far it has copied the history. It gets the progress of long operations and
the list of connected agents to show them to users; both are up to one period old. Every ten seconds
they exchange how busy nodes are. It also reports the faults that only it knows of, for alerts.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable

from controlplane.ports.faults import FaultExchange, FaultReport
from controlplane.sessions.leader_link import PeerCall
from controlplane.sessions.peer_messages import AgentList, Exchange, Exchanged
from controlplane.telemetry.node_loads import NodeLoads
from controlplane.telemetry.progress import ProgressBoard, ProgressFrame
from shared.errors import NovacronError

log = logging.getLogger(__name__)

# Users see progress change once a second.
PERIOD_S = 1.0
# An answer that is lost says nothing about the leader; five in a row do.
LED_FOR_S = 5.0


class Following:
    """``agents`` is the last list from the leader; empty until the first exchange."""

    def __init__(
        self,
        name: str,
        leader_address: Callable[[], str | None],
        copied_seq: Callable[[], int],
        progress: ProgressBoard,
        mine: Callable[[], tuple[ProgressFrame, ...]],
        call: PeerCall,
        loads: NodeLoads,
        faults: FaultExchange,
        period_s: float = PERIOD_S,
    ) -> None:
        """``mine`` returns the progress of the operations that this replica runs itself."""
        self._name = name
        self._period_s = period_s
        self._leader_address = leader_address
        self._copied_seq = copied_seq
        self._progress = progress
        self._mine = mine
        self._call = call
        self._loads = loads
        # Those that the leader has.
        self._loads_sent: dict[str, float] = {}
        self._faults = faults
        self._faults_sent: FaultReport | None = None
        self.agents = AgentList()
        self._led_at_s = -math.inf

    def is_led(self) -> bool:
        """Return whether a leader that can write has answered in the last seconds."""
        return asyncio.get_running_loop().time() - self._led_at_s < LED_FOR_S

    async def run(self) -> None:
        """Exchange data with the current leader every ``period_s``; never returns."""
        while True:
            await asyncio.sleep(self._period_s)
            address = self._leader_address()
            if address is None:
                continue
            try:
                await self._exchange(address)
            except NovacronError as error:
                log.debug("cannot exchange messages with the leader at %s: %s", address, error)

    async def _exchange(self, address: str) -> None:
        loads, faults = self._loads.mine, self._faults.mine
        exchange = Exchange(
            replica=self._name,
            copied_seq=self._copied_seq(),
            agents_seen=self.agents.name,
            progress=self._mine(),
            loads=None if loads is self._loads_sent else loads,
            faults=None if faults is self._faults_sent else faults,
        )
        answer = await self._call(address, exchange, self._period_s)
        if not isinstance(answer, Exchanged):
            return
        if answer.can_write:
            self._led_at_s = asyncio.get_running_loop().time()
        self._faults_sent = faults
        if answer.loads is not None:
            self._loads_sent = loads
            self._loads.take(answer.loads)
        mine = {frame.operation for frame in exchange.progress}
        for frame in answer.progress:
            if frame.operation not in mine:  # the leader got it from this replica
                self._progress.take(frame)
        if answer.agents is not None:
            self.agents = answer.agents

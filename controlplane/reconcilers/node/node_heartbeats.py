"""Marks nodes as unreachable after a heartbeat timeout, and as ready again.

An unreachable node may still run its guests, so this state alone restarts no VM elsewhere.
"""

from __future__ import annotations

import asyncio

from controlplane.commands.node.nodes import SetNodeState
from controlplane.commands.transaction import Author
from controlplane.reconcilers.term_parts import TermParts
from controlplane.sessions.agent_sessions import AgentSessionSettings
from shared.model import NodeState

PERIOD_S = 1.0
# Bounds the passes over all nodes while many reach the limit one after the other.
PERIOD_MIN_S = 0.1


class MarkUnreachableNodes:
    name = "silence"
    # Shorter while a node is about to reach the limit: a late mark would extend its grace period.
    period_s = PERIOD_S

    def __init__(self, term: TermParts, settings: AgentSessionSettings) -> None:
        self._term = term
        self._limit_s = settings.silence_limit_s
        # The time of each node's last heartbeat, also once its session has ended: that of a machine
        # without power ends some seconds late. A new leader has none yet, and gives every node the
        # full limit.
        self._last_contact_s: dict[str, float] = {}

    async def reconcile(self) -> None:
        now_s = asyncio.get_running_loop().time()
        self.period_s = PERIOD_S
        for node_id, stored in list(self._term.state.nodes.items()):
            if stored.record.state is NodeState.READY:
                left_s = self._time_left_s(node_id, now_s)
                if left_s <= 0:
                    await self._term.applier.submit(
                        SetNodeState(node_id=node_id, state=NodeState.SILENT, by=Author("leader"))
                    )
                elif left_s < self.period_s:
                    self.period_s = max(left_s, PERIOD_MIN_S)
            elif stored.record.state is NodeState.SILENT and self._time_left_s(node_id, now_s) > 0:
                await self._mark_ready(node_id)

    def _time_left_s(self, node_id: str, now_s: float) -> float:
        """Return the time until a node counts as unreachable, unless it sends a heartbeat."""
        idle_s = self._term.sessions.idle_for_s(node_id)
        if idle_s is not None:
            self._last_contact_s[node_id] = now_s - idle_s
            return self._limit_s - idle_s
        return self._limit_s - (now_s - self._last_contact_s.setdefault(node_id, now_s))

    async def _mark_ready(self, node_id: str) -> None:
        """Mark a node as ready when its session continues after a pause, without a new hello."""
        if self._term.sessions.greeted(node_id):
            await self._term.applier.submit(
                SetNodeState(node_id=node_id, state=NodeState.READY, by=Author("leader"))
            )

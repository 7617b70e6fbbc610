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


class MarkUnreachableNodes:
    name = "silence"
    period_s = 1.0

    def __init__(self, term: TermParts, settings: AgentSessionSettings) -> None:
        self._term = term
        self._limit_s = settings.silence_limit_s
        # The time of each node's last heartbeat, also once its session has ended: that of a machine
        # without power ends some seconds late. A new leader has none yet, and gives every node the
        # full limit.
        self._last_contact_s: dict[str, float] = {}

    async def reconcile(self) -> None:
        now_s = asyncio.get_running_loop().time()
        for node_id, stored in list(self._term.state.nodes.items()):
            if stored.record.state is NodeState.READY and self._is_unreachable(node_id, now_s):
                await self._term.applier.submit(
                    SetNodeState(node_id=node_id, state=NodeState.SILENT, by=Author("leader"))
                )
            elif stored.record.state is NodeState.SILENT and not self._is_unreachable(
                node_id, now_s
            ):
                await self._mark_ready(node_id)

    def _is_unreachable(self, node_id: str, now_s: float) -> bool:
        idle_s = self._term.sessions.idle_for_s(node_id)
        if idle_s is not None:
            self._last_contact_s[node_id] = now_s - idle_s
            return idle_s >= self._limit_s
        return now_s - self._last_contact_s.setdefault(node_id, now_s) >= self._limit_s

    async def _mark_ready(self, node_id: str) -> None:
        """Mark a node as ready when its session continues after a pause, without a new hello."""
        if self._term.sessions.greeted(node_id):
            await self._term.applier.submit(
                SetNodeState(node_id=node_id, state=NodeState.READY, by=Author("leader"))
            )

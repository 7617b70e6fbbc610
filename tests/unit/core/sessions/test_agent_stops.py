"""Tests what the leader makes of an agent that is stopped in order, as before a reboot."""

from __future__ import annotations

import asyncio

import pytest

from controlplane.reconcilers.node.node_heartbeats import MarkUnreachableNodes
from controlplane.sessions.agent_sessions import AgentSessionSettings
from shared.errors import Disconnected
from shared.messages.protocol import InSync, Stopping
from shared.model import NodeState
from shared.records.cluster import Cluster
from tests.worlds.agent.pipes import PipeEnd
from tests.worlds.core.agent_sessions import Site, site
from tests.worlds.core.term_parts import term_parts
from tests.worlds.core.world import BORN, CELL

pytestmark = pytest.mark.virtual_clock


async def stopped(it: Site) -> None:
    """Stop the agent; return when the leader has ended its session."""
    stream = await it.joined()
    await stream.expect(InSync)
    await stream.send(Stopping())
    with pytest.raises(Disconnected):
        await _read_to_its_end(stream)


async def _read_to_its_end(stream: PipeEnd) -> None:
    while True:
        await stream.receive()


async def test_a_stop_is_recorded_before_the_session_ends_until_the_agent_returns() -> None:
    async with site() as it:
        await stopped(it)
        node = it.state.nodes[it.node_id].record
        assert node.left_at is not None
        assert node.state is NodeState.READY, "it may be back within seconds"

        silence = MarkUnreachableNodes(
            term_parts(applier=it.applier, state=it.state, sessions=it.agent_sessions),
            AgentSessionSettings(),
        )
        await silence.reconcile()
        await asyncio.sleep(11)
        await silence.reconcile()
        silent = it.state.nodes[it.node_id].record
        assert (silent.state, silent.left_at) == (NodeState.SILENT, node.left_at)

        await (await it.joined()).expect(InSync)
        assert it.state.nodes[it.node_id].record.left_at is None


async def test_agent_stop_is_not_recorded_before_the_upgrade_is_finalized() -> None:
    async with site() as it:
        it.state.put(Cluster(id="cluster-1", cell=CELL, schema_level=3, created_at=BORN), 1)
        await stopped(it)
        assert it.state.nodes[it.node_id].record.left_at is None

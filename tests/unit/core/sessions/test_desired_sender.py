"""The desired states for many agents that connect at once."""

from __future__ import annotations

import asyncio
from collections import Counter
from types import SimpleNamespace

from controlplane.sessions.desired_sender import INITIAL_VMS_PER_ITERATION, DesiredSender
from controlplane.sessions.keys import KeyAssignments
from controlplane.state.cluster_state import ClusterState
from shared.messages.protocol import TOGETHER_MAX, InSync
from shared.model import Term

AGENTS = 20


def sender_of(state):
    keys = KeyAssignments(state, None, {})
    return DesiredSender(SimpleNamespace(term=Term(1, 1)), state, None, dict, None, None, keys)


async def test_sessions_that_start_together_leave_time_for_other_tasks(monkeypatch):
    state = ClusterState()
    monkeypatch.setattr(state, "vm_ids_on", lambda _: [f"vm-{n}" for n in range(TOGETHER_MAX)])
    sender = sender_of(state)
    iteration, in_sync = 0, Counter()

    async def send(message):
        in_sync[iteration] += isinstance(message, InSync)

    channel, wake = SimpleNamespace(send=send), asyncio.Event()
    session = SimpleNamespace(
        node_id="n", channel=channel, wake=wake, sent={}, migrations={}, copies=None
    )
    tasks = [asyncio.create_task(sender.run(session)) for _ in range(AGENTS)]
    while iteration < 2 * AGENTS:
        await asyncio.sleep(0)
        iteration += 1
    for task in tasks:
        task.cancel()

    assert in_sync.total() == AGENTS
    assert max(in_sync.values()) == INITIAL_VMS_PER_ITERATION // TOGETHER_MAX


async def test_a_session_that_ends_while_it_waits_does_not_block_the_others(monkeypatch):
    state = ClusterState()
    monkeypatch.setattr(state, "vm_ids_on", lambda _: ["vm-1"])
    sender = sender_of(state)
    sent = asyncio.Queue()
    channel, wake = SimpleNamespace(send=sent.put), asyncio.Event()
    session = SimpleNamespace(
        node_id="n", channel=channel, wake=wake, sent={}, migrations={}, copies=None
    )
    ended, remaining = (asyncio.create_task(sender.run(session)) for _ in range(2))
    await asyncio.sleep(0)

    ended.cancel()

    async with asyncio.timeout(5):
        assert isinstance(await sent.get(), InSync)
    remaining.cancel()

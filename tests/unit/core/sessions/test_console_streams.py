"""Tests controlplane.sessions.console_streams: a waiting client gets the right agent's stream."""

from __future__ import annotations

import asyncio

import pytest

from controlplane.sessions.console_streams import SIGN_OF_LIFE_S, ConsoleConnection, ConsoleStreams
from shared.errors import Forbidden, NodeUnreachable
from shared.messages.consoles import (
    ConsoleData,
    ConsoleHello,
    ConsoleKind,
    ConsoleOrder,
    ConsoleOver,
)
from shared.messages.queries import Query
from shared.runtime.codec import unpack
from shared.transport.tls import Identity, ProcessRole
from tests.sim.virtual_loop import run_virtual
from tests.worlds.agent.pipes import PipeEnd, pipe
from tests.worlds.api.world import CELL, World
from tests.worlds.samples.vm import VM


class Meeting:
    """A replica that waits, and a node whose agent does as a test says."""

    def __init__(self) -> None:
        self.world = World()
        self.node_id = self.world.join("n1")
        self.orders: asyncio.Queue[ConsoleOrder] = asyncio.Queue()
        self.refusal: NodeUnreachable | None = None
        self.streams = ConsoleStreams(self.world.state, self.ask, "r1:8444")

    async def ask(self, node_id: str, query: Query) -> bytes:
        assert (node_id, query.domain_name) == (self.node_id, VM.domain_name)
        if self.refusal is not None:
            raise self.refusal
        self.orders.put_nowait(unpack(query.payload, ConsoleOrder))
        return b""

    def wait(self) -> asyncio.Task[ConsoleConnection]:
        return asyncio.create_task(self.streams.open(VM, self.node_id, ConsoleKind.SERIAL, 7))

    def dial(self, node: str, token: str) -> tuple[PipeEnd, asyncio.Task[None]]:
        """Have the agent of a node dial back with a token."""
        ours, theirs = pipe()
        serving = self.streams.serve(theirs, Identity(CELL, ProcessRole.AGENT, node))
        theirs._arrived.append(ConsoleHello(token=token))
        return ours, asyncio.create_task(serving)


def test_bytes_pass_both_ways_until_the_guest_ends() -> None:
    async def scene() -> None:
        meeting = Meeting()
        waiting = meeting.wait()
        order = await meeting.orders.get()
        assert (order.kind, order.generation, order.address) == (
            ConsoleKind.SERIAL,
            7,
            "r1:8444",
        )
        agent, serving = meeting.dial("n1", order.token)
        line = await waiting
        await line.send(b"typed")
        assert await agent.receive() == ConsoleData(data=b"typed")
        await agent.send(ConsoleData())
        await agent.send(ConsoleData(data=b"shown"))
        await agent.send(ConsoleOver(taken_over=True))
        assert [await line.receive(), await line.receive()] == [b"shown", b""]
        assert line.taken_over
        line.close()
        await serving

    run_virtual(scene())


def test_a_token_is_good_once_and_for_its_node_only() -> None:
    async def scene() -> None:
        meeting = Meeting()
        meeting.world.join("n2")
        waiting = meeting.wait()
        token = (await meeting.orders.get()).token
        _, stranger = meeting.dial("n2", token)
        with pytest.raises(Forbidden):
            await stranger
        with pytest.raises(NodeUnreachable):
            await waiting
        waiting = meeting.wait()
        token = (await meeting.orders.get()).token
        _, first = meeting.dial("n1", token)
        (await waiting).close()
        await first
        _, second = meeting.dial("n1", token)
        with pytest.raises(Forbidden):
            await second

    run_virtual(scene())


def test_refused_console_fails_at_once_with_its_reason() -> None:
    async def scene() -> None:
        meeting = Meeting()
        meeting.refusal = NodeUnreachable("n1: it has no screen")
        with pytest.raises(NodeUnreachable, match="no screen"):
            await meeting.wait()

    run_virtual(scene())


def test_an_idle_console_gives_signs_of_life() -> None:
    async def scene() -> None:
        meeting = Meeting()
        waiting = meeting.wait()
        agent, _ = meeting.dial("n1", (await meeting.orders.get()).token)
        line = await waiting
        living = asyncio.create_task(line.stay_alive())
        await asyncio.sleep(3.5 * SIGN_OF_LIFE_S)
        assert [await agent.receive() for _ in range(3)] == [ConsoleData()] * 3
        living.cancel()
        line.close()

    run_virtual(scene())

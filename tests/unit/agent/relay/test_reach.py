"""Tests the look at another node's relay port: what counts as an answer of its machine."""

from __future__ import annotations

import asyncio

import pytest

from agent.relay import reach as module
from agent.relay.reach import answer_probe, cannot_reach, reach
from shared.errors import NodeUnreachable
from shared.journals.fencing import Reached, RelayProbe, RelayProbed
from shared.messages.queries import Query, QueryKind
from shared.runtime.codec import pack, unpack
from tests.closed_port import closed_port as closed_port


async def test_a_port_that_accepts_shows_a_living_machine() -> None:
    ended = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read()
        writer.close()
        ended.set()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    async with server:
        port = server.sockets[0].getsockname()[1]
        assert await reach(f"127.0.0.1:{port}") is Reached.ACCEPTS
        await ended.wait()


async def test_a_refusal_shows_a_living_machine_too(closed_port: int) -> None:
    assert await reach(f"127.0.0.1:{closed_port}") is Reached.REFUSES


@pytest.mark.parametrize(
    ("failure", "reached"),
    [
        (TimeoutError(), Reached.NOTHING),
        (OSError(113, "No route to host"), Reached.NOTHING),
        (OSError(101, "Network is unreachable"), None),
        (OSError("Multiple exceptions"), None),
    ],
)
async def test_only_silence_counts_against_a_machine(
    monkeypatch: pytest.MonkeyPatch, failure: Exception, reached: Reached | None
) -> None:
    async def fail(host: str, port: int) -> None:
        raise failure

    monkeypatch.setattr(module.asyncio, "open_connection", fail)
    if reached is None:
        with pytest.raises(NodeUnreachable, match="cannot be probed from here"):
            await reach("192.0.2.1:8445")
    else:
        assert await reach("192.0.2.1:8445") is reached


async def test_an_address_that_is_none_is_no_answer() -> None:
    with pytest.raises(NodeUnreachable):
        await reach("192.0.2.1")
    with pytest.raises(NodeUnreachable):
        await cannot_reach("192.0.2.1:8445")


async def test_a_query_carries_the_address_there_and_the_result_back() -> None:
    tried: list[str] = []

    async def port(address: str) -> Reached:
        tried.append(address)
        return Reached.NOTHING

    payload = pack(RelayProbe(address="192.0.2.1:8445"))
    query = Query(id="q1", kind=QueryKind.RELAY_PORT, vm_id="", domain_name="", payload=payload)
    answer = unpack(await answer_probe(port, query), RelayProbed)
    assert (answer.reached, tried) == (Reached.NOTHING, ["192.0.2.1:8445"])

"""gRPC hands every stream to a replica when all agents open theirs at once."""

from __future__ import annotations

import asyncio
import random
from pathlib import Path
from typing import Any, cast

from agent.session.grpc import Dialler
from controlplane.sessions.grpc_server import AgentServer
from shared.messages.protocol import NotLeader, TermAccepted
from shared.transport.tls import ProcessRole
from tests.bench.rigs.telemetry_cell import CELL, Certificates, write_authority

# By default gRPC takes no more than 3,000 that wait.
STREAMS = 4000
LIMIT_S = 60.0


async def test_no_stream_is_dropped_when_thousands_are_opened_at_once(tmp_path: Path) -> None:
    write_authority(tmp_path)
    certificates = Certificates(tmp_path)
    unused = cast(Any, None)
    server = AgentServer(
        CELL, lambda: None, lambda: "r2:8443", unused, unused, unused, unused, unused
    )
    port = await server.start("127.0.0.1:0", certificates.of(ProcessRole.REPLICA, "r1"), b"")
    dialler = Dialler(certificates.of(ProcessRole.AGENT, "n1"), random.Random(1))

    async def ask() -> object:
        channel = await dialler.session(f"127.0.0.1:{port}")
        await channel.send(TermAccepted(term=1))
        return await channel.receive()

    try:
        async with asyncio.timeout(LIMIT_S):
            answers = await asyncio.gather(*(ask() for _ in range(STREAMS)), return_exceptions=True)
    finally:
        await dialler.close()
        await server.stop()
    assert set(answers) == {NotLeader(agent_address="r2:8443")}

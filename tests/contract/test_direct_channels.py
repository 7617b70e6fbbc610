"""Agents, replicas and etcd reach each other directly, and share no port with another server."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import grpc
import pytest

from agent.session.grpc import Dialler
from controlplane.sessions.peer_grpc import PeerDialler
from controlplane.store.etcd_grpc import GrpcMember
from shared.transport.grpc_channel import CHANNEL_OPTIONS
from shared.transport.tls import TlsMaterial
from tests.contract.store.certificates import certificates

LIMIT_S = 10.0


@asynccontextmanager
async def a_proxy(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[list[bytes]]:
    """Name a proxy on loopback to this process; yield what it is asked, and refuses."""
    asked: list[bytes] = []

    async def refuse(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        asked.append(await reader.readline())
        writer.write(b"HTTP/1.1 403 Forbidden\r\n\r\n")
        writer.close()

    proxy = await asyncio.start_server(refuse, "127.0.0.1", 0)
    for name in ("no_proxy", "no_grpc_proxy", "grpc_proxy", "http_proxy"):
        monkeypatch.delenv(name, raising=False)
    url = f"http://127.0.0.1:{proxy.sockets[0].getsockname()[1]}"
    monkeypatch.setenv("https_proxy", url)
    try:
        yield asked
    finally:
        proxy.close()


async def test_no_channel_goes_through_a_proxy(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    etcd = certificates(tmp_path / "ours")
    own = TlsMaterial(ca=etcd.ca, certificate=etcd.certificate, key=etcd.key)
    served = [(tmp_path / "ours" / f"member.{part}").read_bytes() for part in ("key", "crt")]
    credentials = grpc.ssl_server_credentials([(served[0], served[1])], etcd.ca, True)
    async with a_proxy(monkeypatch) as asked:
        server: Any = grpc.aio.server(options=CHANNEL_OPTIONS)
        address = f"127.0.0.1:{server.add_secure_port('127.0.0.1:0', credentials)}"
        await server.start()
        agent, peer = Dialler(own, random.Random(1)), PeerDialler(own)
        member = GrpcMember(address, etcd)
        try:
            async with asyncio.timeout(LIMIT_S):
                await agent._connected(address)
                await peer._connected(address, LIMIT_S)
                await member._connected(LIMIT_S)
        finally:
            for each in (agent, peer, member):
                await each.close()
            await server.stop(None)
        assert asked == []


async def test_a_port_that_is_taken_is_refused() -> None:
    first: Any = grpc.aio.server(options=CHANNEL_OPTIONS)
    port = first.add_insecure_port("127.0.0.1:0")
    await first.start()
    second: Any = grpc.aio.server(options=CHANNEL_OPTIONS)
    try:
        with pytest.raises(RuntimeError):
            second.add_insecure_port(f"127.0.0.1:{port}")
    finally:
        await first.stop(None)
        await second.stop(None)

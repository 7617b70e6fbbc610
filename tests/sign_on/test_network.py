"""Tests how a replica reads the answers of a provider's web server."""

from __future__ import annotations

import asyncio

import pytest

from controlplane.features.sign_on.network import ANSWER_BYTES_MAX, NetworkTransport
from controlplane.features.sign_on.port import HttpCall, HttpReply
from shared.errors import ProviderFailed


async def fetched(answer):
    async def serve(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 " + answer)
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        return await NetworkTransport().fetch(HttpCall(f"http://127.0.0.1:{port}/keys"))


@pytest.mark.parametrize(
    "rest",
    [
        b"Content-Length: 2\r\n\r\n{}",
        b"Transfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n0\r\n\r\n",
        b"Connection: close\r\n\r\n{}",
    ],
)
async def test_a_body_may_end_in_each_way_of_http(rest):
    assert await fetched(b"200 OK\r\n" + rest) == HttpReply(200, b"{}")


async def test_a_redirect_is_not_followed():
    answer = await fetched(b"302 Found\r\nLocation: /other\r\nContent-Length: 0\r\n\r\n")
    assert answer.status == 302


async def test_a_body_that_is_cut_or_too_large_is_refused():
    with pytest.raises(ProviderFailed, match="ended before"):
        await fetched(b"200 OK\r\nContent-Length: 3\r\n\r\n{}")
    with pytest.raises(ProviderFailed, match="exceeds 1 MiB"):
        await fetched(b"200 OK\r\n\r\n" + b" " * (ANSWER_BYTES_MAX + 1))

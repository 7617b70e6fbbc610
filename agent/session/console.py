"""Dials a replica for one console, on a connection of its own.

A screen may fill a slow line for minutes; the heartbeats of the node's session must not wait behind
it. A console also outlives a change of the agent's certificates.
"""

from __future__ import annotations

import asyncio
import contextlib

import grpc

from agent.guest.console_streams import ConsoleChannel
from shared.errors import Disconnected
from shared.messages.consoles import CONSOLE_METHOD, ConsoleData
from shared.runtime.timeouts import TIMEOUT_FACTOR
from shared.text.machine_addresses import dialled
from shared.transport.grpc_channel import CHANNEL_OPTIONS, GrpcChannel
from shared.transport.tls import TlsMaterial

CONNECT_TIMEOUT_S = 5.0 * TIMEOUT_FACTOR
# The last data is still on its way when the stream ends.
END_TIMEOUT_S = 5.0
# By default gRPC shares the connection of another channel to the same address.
OWN_CONNECTION = (("grpc.use_local_subchannel_pool", 1),)


async def dial_console(address: str, tls: TlsMaterial) -> ConsoleChannel:
    """Open a stream to the replica at an address. Raises Disconnected."""
    credentials = grpc.ssl_channel_credentials(tls.ca, tls.key, tls.certificate)
    options = (*CHANNEL_OPTIONS, *OWN_CONNECTION)
    channel = grpc.aio.secure_channel(dialled(address), credentials, options=options)
    try:
        async with asyncio.timeout(CONNECT_TIMEOUT_S):
            await channel.channel_ready()
    except BaseException as error:
        await channel.close()
        if isinstance(error, TimeoutError):
            raise Disconnected(f"{address} did not accept a connection") from None
        raise
    stream = channel.stream_stream(CONSOLE_METHOD)()

    async def end() -> None:
        with contextlib.suppress(TimeoutError, asyncio.InvalidStateError, grpc.aio.BaseError):
            async with asyncio.timeout(END_TIMEOUT_S):
                await stream.done_writing()
                await stream.code()
        await channel.close()

    return GrpcChannel(stream, ConsoleData, end)

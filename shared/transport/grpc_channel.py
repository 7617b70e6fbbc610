"""Implements ``Channel`` on a bidirectional gRPC stream: MessagePack Structs over grpc.aio.

Both ends of the agents' two RPCs use it. A stream ends by half-closing where possible, since
grpc.aio leaks cancelled streams.
"""

from __future__ import annotations

import asyncio
from typing import Any, Generic, Protocol, TypeVar

import grpc

from shared.errors import Disconnected
from shared.messages.protocol import MESSAGE_BYTES_MAX
from shared.runtime.codec import pack, unpack

Sent = TypeVar("Sent")
Received = TypeVar("Received")

# A stream that has ended or is broken raises any of these.
_BROKEN = (grpc.RpcError, grpc.aio.BaseError, asyncio.InvalidStateError)

WINDOW_BYTES = 1024 * 1024

# gRPC's limits are set here instead of relying on its defaults.
CHANNEL_OPTIONS = (
    ("grpc.max_receive_message_length", MESSAGE_BYTES_MAX),
    ("grpc.max_send_message_length", MESSAGE_BYTES_MAX),
    ("grpc.keepalive_time_ms", 20_000),
    ("grpc.keepalive_timeout_ms", 5_000),
    ("grpc.keepalive_permit_without_calls", 0),
    # gRPC would measure each connection with a ping after every message, which wakes both ends, to
    # find the best window. This one lets an image through at full speed.
    ("grpc.http2.bdp_probe", 0),
    ("grpc.http2.lookahead_bytes", WINDOW_BYTES),
    # Nodes and replicas reach each other directly, even where `https_proxy` is set for the
    # Internet.
    ("grpc.enable_http_proxy", 0),
    # A second server on the same port is refused; by default it would get every other connection.
    ("grpc.so_reuseport", 0),
)


class ByteStream(Protocol):
    """The methods that a client's call and a server's context share."""

    async def read(self) -> Any: ...

    async def write(self, message: bytes) -> None: ...


class GrpcChannel(Generic[Sent, Received]):
    def __init__(self, stream: ByteStream, received: Any, end: Any) -> None:
        """``received`` is the Struct union to decode; ``end`` half-closes, or ends, the stream."""
        self._stream = stream
        self._received = received
        self._end = end
        # A second write during one breaks the stream; on a server it hangs.
        self._sending = asyncio.Lock()

    async def send(self, message: Sent) -> None:
        data = pack(message)
        try:
            async with self._sending:
                await self._stream.write(data)
        except asyncio.CancelledError as error:
            raise _closed_here(error) from error
        except _BROKEN as error:
            raise Disconnected(f"the connection failed while sending: {_why(error)}") from error

    async def receive(self) -> Received:
        message: Received = unpack(await self._read(), self._received)
        return message

    async def skip(self) -> None:
        """Receive a message without decoding it. Raises Disconnected."""
        await self._read()

    async def close(self) -> None:
        await self._end()

    async def _read(self) -> bytes:
        try:
            data = await self._stream.read()
        except asyncio.CancelledError as error:
            raise _closed_here(error) from error
        except _BROKEN as error:
            raise Disconnected(f"the connection failed: {_why(error)}") from error
        if data is grpc.aio.EOF:
            raise Disconnected("the peer ended the stream")
        message: bytes = data
        return message


def _closed_here(cancelled: asyncio.CancelledError) -> BaseException:
    """Return the error for a cancelled call: Disconnected if its channel was closed, or the
    cancellation of its task.
    """
    task = asyncio.current_task()
    if task is not None and task.cancelling():
        return cancelled
    return Disconnected("the channel was closed")


def _why(error: Exception) -> str:
    details = getattr(error, "details", None)
    text = details() if callable(details) else None
    return text or str(error) or type(error).__name__

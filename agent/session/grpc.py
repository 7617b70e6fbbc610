"""Dials replicas: one long-lived mTLS channel to each, and a stream per conversation or image.

The replica must present a certificate of this cluster's CA for the dialled address.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, cast

import grpc

from agent.guest.console_streams import ConsoleChannel
from agent.session.console import dial_console
from agent.session.session import LeaderChannel
from agent.storage.image_fetch import ImageStream
from agent.telemetry.uploader import TelemetryChannel
from shared.errors import Disconnected
from shared.messages.protocol import SESSION_METHOD, LeaderMessage
from shared.messages.telemetry import TELEMETRY_METHOD, TelemetryAnswer
from shared.records.admission import RENEW_METHOD, Renewal, RenewalAnswer
from shared.records.images import IMAGE_METHOD, ImageAnswer, ImageRequest
from shared.runtime.codec import pack, unpack
from shared.runtime.tasks import until_one_ends
from shared.text.machine_addresses import dialled
from shared.transport.grpc_channel import CHANNEL_OPTIONS, GrpcChannel
from shared.transport.tls import TlsMaterial

# Returns why an address refuses a connection; empty if it accepts one.
Diagnose = Callable[[str], Awaitable[str]]

CONNECT_TIMEOUT_S = 5.0
# A replica waits up to 6 s for a leader, who notes the new certificate.
RENEW_LIMIT_S = 10.0
# When a replica stops, every agent loses it at once; this delay spreads their reconnections. A
# request for a stream does not wait for it.
HOLD_JITTER_S = 5.0
# gRPC waits up to two minutes between attempts by default; a leader is back long before that.
RECONNECT_OPTIONS = (
    ("grpc.initial_reconnect_backoff_ms", 200),
    ("grpc.max_reconnect_backoff_ms", 5_000),
    # A channel without streams would be closed after half an hour; the largest value keeps it.
    ("grpc.client_idle_timeout_ms", 2**31 - 1),
)


class Dialler:
    def __init__(
        self, tls: TlsMaterial, rng: random.Random, diagnose: Diagnose | None = None
    ) -> None:
        """``diagnose`` returns the reason why an address refuses connections."""
        self._tls = tls
        self._rng = rng
        self._diagnose = diagnose
        self._channels: dict[str, Any] = {}
        self._replaced = asyncio.Event()

    async def session(self, address: str) -> LeaderChannel:
        stream = await self._open(address, SESSION_METHOD)
        return GrpcChannel(stream, LeaderMessage, stream.done_writing)

    async def telemetry(self, address: str) -> TelemetryChannel:
        stream = await self._open(address, TELEMETRY_METHOD)
        return GrpcChannel(stream, TelemetryAnswer, stream.done_writing)

    async def image(self, address: str, request: ImageRequest) -> ImageStream:
        """Ask a replica for an image. Raises Disconnected."""
        channel = await self._connected(address)
        try:
            call = channel.unary_stream(IMAGE_METHOD)(pack(request))
        except grpc.aio.BaseError as error:
            raise Disconnected(f"the channel to {address} was closed") from error

        async def end() -> None:
            call.cancel()

        return GrpcChannel(call, ImageAnswer, end)

    async def console(self, address: str) -> ConsoleChannel:
        """Open a stream for one console. Raises Disconnected."""
        return await dial_console(address, self._tls)

    async def renew(self, address: str, renewal: Renewal) -> RenewalAnswer:
        """Ask a replica for new certificates. Raises Disconnected."""
        channel = await self._connected(address)
        try:
            data = await channel.unary_unary(RENEW_METHOD)(pack(renewal), timeout=RENEW_LIMIT_S)
        except (grpc.RpcError, grpc.aio.BaseError) as error:
            raise Disconnected(f"{address} did not respond: {error}") from error
        answer: RenewalAnswer = unpack(data, cast(Any, RenewalAnswer))
        return answer

    async def keep_open(self, addresses: Iterable[str]) -> None:
        """Keep a connection to every replica: a new leader is reached without a handshake."""
        addresses = tuple(addresses)
        while True:
            self._replaced.clear()
            await until_one_ends(self._replaced.wait(), *map(self._hold, addresses))

    async def use(self, tls: TlsMaterial) -> None:
        """Use these certificates from this call on; streams with the old ones reconnect."""
        if tls == self._tls:
            return
        before, self._channels = self._channels, {}
        self._tls = tls
        self._replaced.set()
        for channel in before.values():
            await channel.close()

    async def close(self) -> None:
        for channel in self._channels.values():
            await channel.close()

    async def _hold(self, address: str) -> None:
        channel = self._channel(address)
        # A channel that was closed, to change its certificate, raises this error.
        with contextlib.suppress(grpc.aio.BaseError):
            while True:
                # gRPC reconnects by itself only while a stream is requested.
                state = channel.get_state(try_to_connect=True)
                await channel.wait_for_state_change(state)
                await asyncio.sleep(self._rng.uniform(0, HOLD_JITTER_S))
        await asyncio.sleep(HOLD_JITTER_S)

    def _channel(self, address: str) -> Any:
        channel = self._channels.get(address)
        if channel is None:
            tls = self._tls
            credentials = grpc.ssl_channel_credentials(tls.ca, tls.key, tls.certificate)
            options = (*CHANNEL_OPTIONS, *RECONNECT_OPTIONS)
            channel = grpc.aio.secure_channel(dialled(address), credentials, options=options)
            self._channels[address] = channel
        return channel

    async def _open(self, address: str, method: str) -> Any:
        channel = await self._connected(address)
        try:
            return channel.stream_stream(method)()
        except grpc.aio.BaseError as error:
            raise Disconnected(f"the channel to {address} was closed") from error

    async def _connected(self, address: str) -> Any:
        channel = self._channel(address)
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT_S):
                await channel.channel_ready()
        except TimeoutError:
            fault = f"{address} did not accept a connection in {CONNECT_TIMEOUT_S:.0f} s"
            reason = "" if self._diagnose is None else await self._diagnose(address)
            raise Disconnected(f"{fault}: {reason}" if reason else fault) from None
        except grpc.aio.BaseError as error:
            raise Disconnected(f"the channel to {address} was closed") from error
        return channel

"""Calls other replicas: one long-lived mTLS channel to each, one unary call per request.

The peer must present a certificate from this cluster's CA for the address that was dialled.
"""

from __future__ import annotations

import asyncio
from typing import Any, cast

import grpc

from controlplane.sessions.peer_messages import PEER_METHOD, PeerAnswer, PeerRequest
from shared.errors import Disconnected, OutcomeUnknown
from shared.runtime.codec import pack, unpack
from shared.runtime.tracing import TRACE_METADATA, trace
from shared.text.machine_addresses import dialled
from shared.transport.grpc_channel import CHANNEL_OPTIONS
from shared.transport.tls import TlsMaterial

# A running replica accepts at once; a stopped one refuses, and a dead machine does not answer.
CONNECT_TIMEOUT_S = 1.0
# gRPC's default is up to two minutes between attempts; a replica restarts much faster.
RECONNECT_OPTIONS = (
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 500),
)


class PeerDialler:
    """Implements ``PeerCall`` over gRPC."""

    def __init__(self, tls: TlsMaterial) -> None:
        self._credentials = grpc.ssl_channel_credentials(tls.ca, tls.key, tls.certificate)
        self._channels: dict[str, Any] = {}

    async def __call__(self, address: str, request: PeerRequest, limit_s: float) -> PeerAnswer:
        channel = await self._connected(address, min(limit_s, CONNECT_TIMEOUT_S))
        call = channel.unary_unary(PEER_METHOD)
        metadata = ((TRACE_METADATA, trace()),) if trace() else None
        try:
            data = await call(pack(request), timeout=limit_s, metadata=metadata)
        except grpc.RpcError as error:
            raise OutcomeUnknown(
                f"the replica at {address} did not respond: {_why(error)}"
            ) from error
        answer: PeerAnswer = unpack(data, cast(Any, PeerAnswer))
        return answer

    async def close(self) -> None:
        for channel in self._channels.values():
            await channel.close()

    async def _connected(self, address: str, limit_s: float) -> Any:
        """Return a connected channel. A request that fails before this certainly did not arrive."""
        channel = self._channels.get(address)
        if channel is None:
            options = (*CHANNEL_OPTIONS, *RECONNECT_OPTIONS)
            channel = grpc.aio.secure_channel(dialled(address), self._credentials, options=options)
            self._channels[address] = channel
        try:
            async with asyncio.timeout(limit_s):
                state = channel.get_state(try_to_connect=True)
                while state is not grpc.ChannelConnectivity.READY:
                    if state is grpc.ChannelConnectivity.TRANSIENT_FAILURE:
                        raise Disconnected(f"the replica at {address} refuses connections")
                    await channel.wait_for_state_change(state)
                    state = channel.get_state(try_to_connect=True)
        except TimeoutError:
            raise Disconnected(f"the replica at {address} does not accept connections") from None
        return channel


def _why(error: grpc.RpcError) -> str:
    details = getattr(error, "details", None)
    return (details() if callable(details) else None) or str(error)

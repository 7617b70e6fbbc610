"""Adapts uvicorn's WebSocket protocol; it is loaded with the first console."""

from __future__ import annotations

from uvicorn.protocols.websockets.websockets_sansio_impl import WebSocketsSansIOProtocol
from websockets.http11 import Request

from controlplane.api.endpoint import ABORT


class SocketProtocol(WebSocketsSansIOProtocol):
    """Adds an abort. The HTTP protocol has already checked the headers."""

    def handle_connect(self, event: Request) -> None:
        super().handle_connect(event)
        if not self.close_sent:
            self.scope[ABORT] = self.transport.abort  # type: ignore[literal-required]

    def shutdown(self) -> None:
        # uvicorn would raise InvalidState for a WebSocket that the client has begun to close.
        if not self.transport.is_closing():
            super().shutdown()

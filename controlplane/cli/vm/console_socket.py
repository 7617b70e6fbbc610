"""Speaks the console's WebSocket protocol over an authenticated connection to a replica.

It has no event loop or threads: the caller can wait for it with ``select``, together with other
files.
"""

from __future__ import annotations

import http.client
from collections.abc import Iterator

from msgspec import Struct
from websockets.client import ClientProtocol
from websockets.frames import CloseCode, Frame, Opcode
from websockets.protocol import State
from websockets.typing import Subprotocol
from websockets.uri import parse_uri

from controlplane.cli.core.errors import UnexpectedAnswer, Unreachable
from sdk.views.vm import ConsoleTicketView
from shared.messages.consoles import CONSOLE_PROTOCOL, PART_BYTES_MAX, TICKET_PREFIX

# A replica forwards data in parts of this size.
MESSAGE_BYTES_MAX = 16 * PART_BYTES_MAX
SENT_BYTES_MAX = 16 * 1024
_DATA = frozenset({Opcode.BINARY, Opcode.TEXT, Opcode.CONT})


class Closed(Struct, frozen=True):
    """The reason for a console's end; ``code`` is a ``ConsoleClose`` or a standard code."""

    code: int
    reason: str


class ConsoleSocket:
    def __init__(
        self,
        connection: http.client.HTTPSConnection,
        ticket: ConsoleTicketView,
        limit_s: float,
        traceparent: str,
    ) -> None:
        """Open the WebSocket. Raises Unreachable, UnexpectedAnswer."""
        assert connection.sock is not None, "the connection is open"
        self._connection = connection
        self._socket = connection.sock
        self._socket.settimeout(limit_s)
        protocols = (CONSOLE_PROTOCOL, f"{TICKET_PREFIX}{ticket.ticket}")
        self._protocol = ClientProtocol(
            parse_uri(ticket.url),
            subprotocols=[Subprotocol(protocol) for protocol in protocols],
            max_size=MESSAGE_BYTES_MAX,
        )
        request = self._protocol.connect()
        request.headers["traceparent"] = traceparent
        self._protocol.send_request(request)
        self._flush()
        self._early: list[bytes] = []
        while self._protocol.state is State.CONNECTING:
            self._early += self._read()
            if self._protocol.handshake_exc is not None:
                raise UnexpectedAnswer(f"the console was refused: {self._protocol.handshake_exc}")

    def fileno(self) -> int:
        return self._socket.fileno()

    @property
    def closed(self) -> Closed | None:
        """Return the reason for the end, once the console is closed and all data was received."""
        received = self._protocol.close_rcvd
        if received is not None:
            return Closed(received.code, received.reason)
        broken = self._protocol.state is State.CLOSED
        return Closed(CloseCode.ABNORMAL_CLOSURE, "the connection was lost") if broken else None

    def receive(self) -> Iterator[bytes]:
        """Yield received data; wait for data if none is buffered.

        Raises Unreachable when the connection breaks.
        """
        early, self._early = self._early, []
        yield from early or self._read()
        # TLS may have buffered data that select does not see.
        while self._pending():
            yield from self._read()

    def send(self, data: bytes) -> None:
        """Send the user's input. Raises Unreachable."""
        for start in range(0, len(data), SENT_BYTES_MAX):
            self._protocol.send_binary(data[start : start + SENT_BYTES_MAX])
            self._flush()

    def close(self) -> None:
        self._connection.close()

    def has_early(self) -> bool:
        """Return whether data arrived together with the handshake."""
        return bool(self._early)

    def _pending(self) -> bool:
        pending = getattr(self._socket, "pending", None)
        return self.closed is None and pending is not None and pending() > 0

    def _read(self) -> list[bytes]:
        try:
            data = self._socket.recv(PART_BYTES_MAX)
        except OSError as error:
            raise Unreachable(f"the connection to the console was lost: {error}") from error
        if data:
            self._protocol.receive_data(data)
        else:
            self._protocol.receive_eof()
        self._flush()
        events = self._protocol.events_received()
        frames = (event for event in events if isinstance(event, Frame) and event.opcode in _DATA)
        return [bytes(frame.data) for frame in frames]

    def _flush(self) -> None:
        try:
            for data in self._protocol.data_to_send():
                if data:
                    self._socket.sendall(data)
        except OSError as error:
            raise Unreachable(f"the connection to the console was lost: {error}") from error

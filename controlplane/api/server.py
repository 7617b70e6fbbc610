"""Runs the HTTP server: uvicorn in the current event loop, with TLS and explicit limits.

It handles no signals: its process calls ``stop``.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, cast

import uvicorn
from msgspec import Struct
from starlette.applications import Starlette
from uvicorn.protocols.http.httptools_impl import STATUS_LINE, HttpToolsProtocol

from controlplane.api.answer import WRITE_WHOLE
from controlplane.api.endpoint import ABORT
from shared.errors import ConfigInvalid, FieldError
from shared.text.units import KIB

# Concurrent connections; more get 503. A cluster's CLI, consoles and monitoring need tens.
CONNECTIONS_MAX = 4096
BACKLOG = 1024
KEEP_ALIVE_S = 75
# Time from the opened connection, or a later request's first byte, to the end of the headers.
HEAD_TIMEOUT_S = 15.0
HEAD_BYTES_MAX = 32 * KIB
# The largest input of a console at once: pasted text.
SOCKET_MESSAGE_BYTES_MAX = 256 * KIB
# Time for open requests at a stop: more than a write waits for a leader (6 s), and so more than any
# request but a long poll, which is ended.
STOP_S = 8
# The content of a TLS record. A larger body needs several anyway, and is not worth copying.
ONE_WRITE_BYTES_MAX = 16 * KIB


class ApiServerSettings(Struct, frozen=True, kw_only=True):
    """The address to listen on, and the TLS certificate; without one, plain HTTP (for tests).

    ``select_certificate`` may return another certificate for the name that a client asks for (SNI).
    """

    host: str
    port: int
    certificate: Path | None = None
    key: Path | None = None
    select_certificate: Callable[[str], ssl.SSLContext | None] = lambda name: None


class ApiServer:
    """Serves one application; ``run`` returns after ``stop`` when all is closed."""

    def __init__(self, app: Starlette, settings: ApiServerSettings) -> None:
        self._app = app
        self._server = _Server(_config(app, settings))

    @property
    def port(self) -> int:
        """Return the port that it listens on; valid after the start."""
        port: int = self._server.servers[0].sockets[0].getsockname()[1]
        return port

    async def started(self) -> None:
        """Wait until it listens."""
        await self._server.listening.wait()

    async def run(self) -> None:
        """Serve until stopped or cancelled; open requests are finished first.

        Raises OSError when it cannot listen.
        """
        try:
            await self._server.serve()
        except SystemExit as error:  # uvicorn exits if it cannot listen
            raise OSError("the API cannot listen on its address: the log has the reason") from error
        except asyncio.CancelledError:
            self.stop()
            if self._server.started:
                await self._server.shutdown()
            raise

    def stop(self) -> None:
        """Accept no connections, end event streams, and give other requests STOP_S to finish."""
        self._app.state.streams.close()
        self._server.should_exit = True


class _Server(uvicorn.Server):
    def __init__(self, config: uvicorn.Config) -> None:
        super().__init__(config)
        self.listening = asyncio.Event()

    async def startup(self, sockets: list[socket.socket] | None = None) -> None:
        await super().startup(sockets)
        self.listening.set()

    @contextlib.contextmanager
    def capture_signals(self) -> Iterator[None]:
        yield


class _Protocol(HttpToolsProtocol):
    """Adds to uvicorn: limits for a request's headers, an abort, and answers in one write."""

    _in_head = True
    _head_bytes = 0
    _head_timer: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        super().connection_made(transport)
        self._head_timer = self.loop.call_later(HEAD_TIMEOUT_S, self._give_up)

    def connection_lost(self, exc: Exception | None) -> None:
        self._stop_timer()
        super().connection_lost(exc)

    def shutdown(self) -> None:
        """Abort an idle connection at the stop, since closing TLS would wait for its client."""
        # Python 3.11 fails if such a connection is closed and then aborted.
        if self.cycle is None or self.cycle.response_complete:
            self.transport.abort()
        else:
            super().shutdown()

    def data_received(self, data: bytes | memoryview) -> None:
        began_in_head = self._in_head
        super().data_received(data)
        if not self._in_head:
            return
        # Most heads arrive in one piece, and need no timer.
        if self._head_timer is None:
            self._head_timer = self.loop.call_later(HEAD_TIMEOUT_S, self._give_up)
        self._head_bytes += len(data) if began_in_head else 0
        if self._head_bytes > HEAD_BYTES_MAX:
            self._give_up()

    def on_message_begin(self) -> None:
        super().on_message_begin()
        self.scope[ABORT] = self.transport.abort  # type: ignore[literal-required]
        self.scope[WRITE_WHOLE] = self._write_whole  # type: ignore[literal-required]
        self._in_head = True
        self._head_bytes = 0

    def on_headers_complete(self) -> None:
        self._in_head = False
        self._stop_timer()
        super().on_headers_complete()

    def _write_whole(self, scope: object, status: int, lines: bytes, body: bytes) -> bool:
        """Do what uvicorn's ``send`` does for two messages, without parsing each header again.

        It would also write head and body apart, which costs a second TLS record and packet.
        """
        cycle = self.cycle
        # With pipelining, ``cycle`` is that of a later request.
        if cycle.scope is not scope or cycle.disconnected or self.flow.write_paused:
            return False
        own = b"".join([b"%b: %b\r\n" % header for header in cycle.default_headers])
        end = b"\r\n" if cycle.keep_alive else b"connection: close\r\n\r\n"
        is_small = len(body) <= ONE_WRITE_BYTES_MAX
        cycle.response_started = cycle.response_complete = True
        cycle.waiting_for_100_continue = False
        self.transport.write(b"".join((STATUS_LINE[status], own, lines, end, body * is_small)))
        if not is_small:
            self.transport.write(body)
        cycle.message_event.set()
        if not cycle.keep_alive:
            self.transport.close()
        cycle.on_response()
        return True

    def _give_up(self) -> None:
        self._head_timer = None
        self.transport.abort()

    def _stop_timer(self) -> None:
        if self._head_timer is not None:
            self._head_timer.cancel()
            self._head_timer = None


def _socket_protocol(**arguments: Any) -> asyncio.Protocol:
    from controlplane.api.socket_protocol import SocketProtocol

    return SocketProtocol(**arguments)


def _config(app: Starlette, settings: ApiServerSettings) -> uvicorn.Config:
    context = _tls(settings)
    return uvicorn.Config(
        app,
        # For asyncio "::" means IPv6 only, and an empty name every address of both families.
        host="" if settings.host == "::" else settings.host,
        port=settings.port,
        http=_Protocol,
        ws=cast(type[asyncio.Protocol], _socket_protocol),
        ws_max_size=SOCKET_MESSAGE_BYTES_MAX,
        # VNC already compresses the screen; and the compressed size of other data could reveal its
        # content to an eavesdropper.
        ws_per_message_deflate=False,
        lifespan="on",
        interface="asgi3",
        log_config=None,
        access_log=False,
        proxy_headers=False,
        server_header=False,
        date_header=True,
        backlog=BACKLOG,
        limit_concurrency=CONNECTIONS_MAX,
        timeout_keep_alive=KEEP_ALIVE_S,
        timeout_graceful_shutdown=STOP_S,
        ssl_context_factory=None if context is None else (lambda config, default: context),
    )


def _tls(settings: ApiServerSettings) -> ssl.SSLContext | None:
    """Return TLS 1.2 or newer with the replica's certificate. Raises ConfigInvalid."""
    if settings.certificate is None:
        return None
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.set_alpn_protocols(["http/1.1"])
    try:
        context.load_cert_chain(settings.certificate, settings.key)
    except (OSError, ssl.SSLError) as error:
        fault = FieldError("/tls/certificate", "unreadable", str(error))
        raise ConfigInvalid("of the API's TLS", (fault,)) from error

    def select(connection: ssl.SSLSocket | ssl.SSLObject, name: str | None, _: object) -> None:
        if name and (selected := settings.select_certificate(name)):
            connection.context = selected

    context.sni_callback = select
    return context

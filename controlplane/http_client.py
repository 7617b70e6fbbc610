"""Sends HTTP requests to addresses that callers choose, and parses responses as they arrive."""

from __future__ import annotations

import asyncio
import ssl
import sys
from collections.abc import AsyncGenerator, AsyncIterator, Iterable, Mapping
from contextlib import asynccontextmanager
from http import HTTPStatus
from ipaddress import IPv6Address, ip_address
from pathlib import Path

import httptools
from msgspec import Struct

from shared.errors import ConfigInvalid, Disconnected, FieldError, SourceFailed
from shared.text.units import KIB
from shared.transport import client_tls

PORTS = {"https": 443, "http": 80}

# Longest time without any data.
SILENCE_S = 30.0
HEAD_BYTES_MAX = 64 * KIB
READ_BYTES = 256 * KIB

Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class HttpUrl(Struct, frozen=True):
    """The parts of a URL; ``target`` is the path with the query."""

    scheme: str
    host: str
    port: int
    target: str

    @property
    def origin(self) -> str:
        """Return host and port, as in a request."""
        host = f"[{self.host}]" if ":" in self.host else self.host
        return host if self.port == PORTS[self.scheme] else f"{host}:{self.port}"


def tls_trusting(ca: Path | None, pointer: str, subject: str) -> ssl.SSLContext:
    """Return a context that also trusts the CA in a file. Raises ConfigInvalid."""
    context = client_tls.trusting()
    if ca is not None:
        try:
            context.load_verify_locations(ca)
        except (OSError, ssl.SSLError) as error:
            fault = FieldError(pointer, "unreadable", str(error))
            raise ConfigInvalid(subject, (fault,)) from error
    return context


async def resolve(url: HttpUrl) -> list[str]:
    """Return the addresses of a URL's host. Raises OSError, UnicodeError."""
    found = await asyncio.get_running_loop().getaddrinfo(url.host, url.port)
    return list(dict.fromkeys(str(each[4][0]) for each in found))


def is_usable(host: str, address: str) -> bool:
    """Return whether a connection may go to an address of an allowed host.

    What listens on a replica's own machine, or answers only beside it, such as a cloud's metadata
    service, trusts who can reach it. A name that others control must not lead there.
    """
    found = ip_address(address.partition("%")[0])
    if isinstance(found, IPv6Address) and found.ipv4_mapped is not None:
        found = found.ipv4_mapped
    is_near = found.is_loopback or found.is_link_local or found.is_unspecified
    return host in (address, "localhost") or not (is_near or found.is_multicast)


async def connect(
    url: HttpUrl, addresses: Iterable[str], tls: ssl.SSLContext, limit_s: float | None = None
) -> Connection:
    """Connect to the first address that answers, each within ``limit_s``.

    Raises the OSError of the last one, and SSLCertVerificationError at once.
    """
    failure = OSError("its name has no address")
    context = tls if url.scheme == "https" else None
    host = url.host if context else None
    for address in addresses:
        try:
            async with asyncio.timeout(limit_s):
                return await asyncio.open_connection(
                    address, url.port, limit=READ_BYTES, ssl=context, server_hostname=host
                )
        except ssl.SSLCertVerificationError:
            raise
        except OSError as error:
            failure = error
    raise failure


def request_bytes(request: str, headers: Mapping[str, str], body: bytes) -> bytes:
    """Return a request such as ``GET /path`` as it is sent."""
    lines = [f"{request} HTTP/1.1", *(f"{name}: {value}" for name, value in headers.items())]
    if body:
        lines.append(f"Content-Length: {len(body)}")
    # A header may repeat what a server sent, such as an ETag.
    return "\r\n".join((*lines, "", "")).encode("latin-1") + body


@asynccontextmanager
async def exchange(
    connection: Connection, request: str, headers: Mapping[str, str], body: bytes = b""
) -> AsyncIterator[HttpAnswer]:
    """Send a request such as ``GET /path``; yield the response once its head has arrived.

    Closes the connection at the end. Raises SourceFailed, Disconnected.
    """
    reader, writer = connection
    try:
        writer.write(request_bytes(request, {**headers, "Connection": "close"}, body))
        answer = HttpAnswer(reader)
        await answer.read_head()
        yield answer
    finally:
        writer.transport.abort()


class HttpAnswer:
    """The response. ``headers`` have lower-case names; the last of repeated ones counts.

    ``keeps_open``: the server takes another request on the connection, after the body. No more than
    ``bytes_max`` are read, whatever part of the response they are.
    """

    def __init__(self, reader: asyncio.StreamReader, bytes_max: int = sys.maxsize) -> None:
        self._reader = reader
        self._bytes_left = bytes_max
        self._parser = httptools.HttpResponseParser(self)
        self._parts: list[bytes] = []
        self._has_head = False
        self._is_whole = False
        self.status = 0
        self.keeps_open = False
        self.headers: dict[str, str] = {}

    async def read_head(self) -> None:
        """Read up to the body. Raises SourceFailed, Disconnected."""
        read = 0
        while not self._has_head:
            if read > HEAD_BYTES_MAX:
                raise SourceFailed("the header of the server's response is too large")
            read += await self._feed()

    async def body(self) -> AsyncGenerator[bytes]:
        """Yield the body's parts. Raises SourceFailed, Disconnected."""
        while True:
            if self._parts:
                yield b"".join(self._parts)
                self._parts = []
            if self._is_whole:
                return
            await self._feed()

    def ends_with_connection(self) -> bool:
        """Return whether only the end of the connection ends the body, whole or not."""
        return self.headers.keys().isdisjoint(("content-length", "transfer-encoding"))

    async def _feed(self) -> int:
        if not self._bytes_left:
            raise SourceFailed("the server's response is too large")
        try:
            async with asyncio.timeout(SILENCE_S):
                data = await self._reader.read(min(READ_BYTES, self._bytes_left))
        except TimeoutError:
            raise Disconnected(f"the server sent no data for {SILENCE_S:g} s") from None
        except OSError as error:
            raise Disconnected(f"the connection broke: {error}") from error
        if not data:
            raise Disconnected("the connection ended before the response was complete")
        self._bytes_left -= len(data)
        try:
            self._parser.feed_data(data)
        except (httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
            raise SourceFailed(f"the server's response is not valid HTTP: {error}") from error
        return len(data)

    # Callbacks of the parser.

    def on_header(self, name: bytes, value: bytes) -> None:
        self.headers[name.decode("latin-1").lower()] = value.decode("latin-1")

    def on_headers_complete(self) -> None:
        self.status = self._parser.get_status_code()
        self.keeps_open = self._parser.should_keep_alive()
        self._has_head = self.status >= HTTPStatus.OK  # not for 1xx

    def on_body(self, body: bytes) -> None:
        self._parts.append(body)

    def on_message_complete(self) -> None:
        self._is_whole = self._has_head

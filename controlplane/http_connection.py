"""Sends HTTP/1.1 requests over a socket that ``http_client.connect`` has opened.

Size limits apply before the parser. There are no proxies, cookies or automatic redirects, and
bodies are never decompressed.
"""

from __future__ import annotations

import asyncio
import re
import sys
from collections.abc import AsyncGenerator, Mapping
from http import HTTPStatus

import httptools

from shared.errors import Disconnected, SourceFailed
from shared.text.units import KIB

# Longest time without any data.
READ_TIMEOUT_S = 30.0
HEAD_BYTES_MAX = 64 * KIB
READ_BYTES = 256 * KIB

_FORBIDDEN_IN_HEAD = re.compile(r"[\r\n\0]")


class Connection:
    """An open connection for one request at a time. Its owner closes it."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer

    async def request(
        self,
        method: str,
        target: str,
        headers: Mapping[str, str],
        body: bytes = b"",
        bytes_max: int = sys.maxsize,
    ) -> HttpResponse:
        """Return the response once its head has arrived. ``headers`` must include ``Host``.

        ``bytes_max`` limits the whole response, including its head, chunk framing and trailers.
        Raises SourceFailed, Disconnected.
        """
        lines = [f"{method} {target} HTTP/1.1"]
        lines += [f"{name}: {value}" for name, value in headers.items()]
        if body:
            lines.append(f"Content-Length: {len(body)}")
        if _FORBIDDEN_IN_HEAD.search("".join(lines)):
            raise SourceFailed("the request has characters that HTTP does not allow")
        # Latin-1, because a header may repeat what a server sent, such as an ETag.
        self._writer.write("\r\n".join((*lines, "", "")).encode("latin-1") + body)
        response = HttpResponse(self._reader, bytes_max)
        await response.read_head()
        return response

    async def is_reusable(self) -> bool:
        """Return whether neither data nor EOF has arrived since the last response.

        Surplus data would be mistaken for the response to the next request.
        """
        try:
            async with asyncio.timeout(0):
                await self._reader.read(1)
        except OSError as error:
            return isinstance(error, TimeoutError) and error.errno is None
        return False

    def close(self) -> None:
        self._writer.transport.abort()


class HttpResponse:
    """A streamed response. ``headers`` have lower-case names; the last of repeated ones counts.

    ``keep_alive``: the server accepts another request on the connection, after the body.
    """

    def __init__(self, reader: asyncio.StreamReader, bytes_max: int) -> None:
        self._reader = reader
        self._bytes_left = bytes_max
        self._parser = httptools.HttpResponseParser(self)
        self._chunks: list[bytes] = []
        self._has_head = False
        self._is_complete = False
        self._body_error: SourceFailed | None = None
        self.status = 0
        self.keep_alive = False
        self.headers: dict[str, str] = {}

    async def read_head(self) -> None:
        """Read up to the body. Raises SourceFailed, Disconnected."""
        read = 0
        while not self._has_head:
            if read > HEAD_BYTES_MAX:
                raise SourceFailed("the header of the server's response is too large")
            try:
                read += await self._feed()
            except SourceFailed as error:
                if not self._has_head:
                    raise
                # A valid head counts, even if an invalid body arrived in the same read.
                self._body_error = error

    async def body(self) -> AsyncGenerator[bytes]:
        """Yield the body in chunks. Raises SourceFailed, Disconnected."""
        if self._body_error is not None:
            raise self._body_error
        while True:
            if self._chunks:
                yield b"".join(self._chunks)
                self._chunks = []
            if self._is_complete:
                return
            await self._feed()

    def ends_with_connection(self) -> bool:
        """Return whether only EOF ends the body; ``body`` then ends by raising Disconnected."""
        return self.headers.keys().isdisjoint(("content-length", "transfer-encoding"))

    async def _feed(self) -> int:
        if not self._bytes_left:
            raise SourceFailed("the server's response is too large")
        try:
            async with asyncio.timeout(READ_TIMEOUT_S):
                data = await self._reader.read(min(READ_BYTES, self._bytes_left))
        except TimeoutError:
            raise Disconnected(f"the server sent no data for {READ_TIMEOUT_S:g} s") from None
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

    def on_message_begin(self) -> None:
        if self._is_complete:
            raise ValueError("a second response must not replace the status of the first")

    def on_header(self, name: bytes, value: bytes) -> None:
        self.headers[name.decode("latin-1").lower()] = value.decode("latin-1")

    def on_headers_complete(self) -> None:
        self.status = self._parser.get_status_code()
        self.keep_alive = self._parser.should_keep_alive()
        self._has_head = self.status >= HTTPStatus.OK  # not for 1xx

    def on_body(self, body: bytes) -> None:
        self._chunks.append(body)

    def on_message_complete(self) -> None:
        self._is_complete = self._has_head

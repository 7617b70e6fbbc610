"""A TCP relay on the loopback that a test can cut, stall, slow and restore."""

from __future__ import annotations

import asyncio
import ssl
from contextlib import suppress

PIECE_BYTES = 64 * 1024


class TcpRelay:
    """``delay_s`` passes before each piece is sent on. ``connections`` counts all that came.

    With ``tls``, the contexts as a server and as a client, it can read what it carries.
    """

    def __init__(
        self,
        target_port: int,
        tls: tuple[ssl.SSLContext, ssl.SSLContext] | None = None,
        at: tuple[str, int] = ("127.0.0.1", 0),
    ) -> None:
        self._at = at
        self._server_tls, self._client_tls = tls or (None, None)
        self._trap: tuple[bytes, bool, asyncio.Event] | None = None
        self.delay_s = 0.0
        self.connections = 0
        self._target_port = target_port
        self._is_cut = False
        self._requests, self._responses = asyncio.Event(), asyncio.Event()
        self._writers: set[asyncio.StreamWriter] = set()
        self._tasks: set[asyncio.Task[None]] = set()
        self.restore()

    async def __aenter__(self) -> TcpRelay:
        self._server = await asyncio.start_server(self._accept, *self._at, ssl=self._server_tls)
        self.url = f"https://{self._at[0]}:{self._server.sockets[0].getsockname()[1]}"
        return self

    async def __aexit__(self, *_: object) -> None:
        self._server.close()
        self.cut()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def cut(self) -> None:
        """Reset all connections, and each new one."""
        self._is_cut = True
        for writer in self._writers:
            if not writer.is_closing():
                writer.transport.abort()

    def stall(self, *, only_responses: bool = False) -> None:
        """Accept connections, but hold their bytes."""
        self._responses.clear()
        if not only_responses:
            self._requests.clear()

    def drop(self, start: bytes, *, its_response: bool) -> asyncio.Event:
        """Lose requests that begin so, or their responses, until restored; tell of the first."""
        self._trap = start, its_response, asyncio.Event()
        return self._trap[2]

    def restore(self) -> None:
        self._trap = None
        self._is_cut, self.delay_s = False, 0.0
        self._requests.set()
        self._responses.set()

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.connections += 1
        if self._is_cut:
            writer.transport.abort()
            return
        self._writers.add(writer)
        task = asyncio.create_task(self._serve(reader, writer))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        ends = [writer]
        # By direction, the signs of a trap that this connection has fallen into.
        caught: dict[asyncio.Event, asyncio.Event] = {}
        try:
            with suppress(OSError):
                responses, target = await asyncio.open_connection(
                    "127.0.0.1", self._target_port, ssl=self._client_tls
                )
                ends.append(target)
                self._writers.add(target)
                await asyncio.gather(
                    self._copy(reader, target, self._requests, caught),
                    self._copy(responses, writer, self._responses, caught),
                )
        finally:
            for end in ends:
                self._writers.discard(end)
                if not end.is_closing():
                    end.transport.abort()

    async def _copy(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        passing: asyncio.Event,
        caught: dict[asyncio.Event, asyncio.Event],
    ) -> None:
        with suppress(OSError):
            while piece := await reader.read(PIECE_BYTES):
                if self._trap and piece.startswith(self._trap[0]):
                    caught[self._responses if self._trap[1] else self._requests] = self._trap[2]
                if passing in caught:
                    caught[passing].set()
                    continue
                await asyncio.sleep(self.delay_s)
                await passing.wait()
                writer.write(piece)
                await writer.drain()
        writer.close()

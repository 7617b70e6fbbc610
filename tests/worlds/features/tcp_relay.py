"""A TCP relay on the loopback that a test can cut, stall, slow and restore."""

from __future__ import annotations

import asyncio
from contextlib import suppress

PIECE_BYTES = 64 * 1024


class TcpRelay:
    """``delay_s`` passes before each piece is sent on. ``connections`` counts all that came."""

    def __init__(self, target_port: int) -> None:
        self.delay_s = 0.0
        self.connections = 0
        self._target_port = target_port
        self._is_cut = False
        self._requests, self._responses = asyncio.Event(), asyncio.Event()
        self._writers: set[asyncio.StreamWriter] = set()
        self._tasks: set[asyncio.Task[None]] = set()
        self.restore()

    async def __aenter__(self) -> TcpRelay:
        self._server = await asyncio.start_server(self._accept, "127.0.0.1", 0)
        self.url = f"https://127.0.0.1:{self._server.sockets[0].getsockname()[1]}"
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
            writer.transport.abort()

    def stall(self, *, only_responses: bool = False) -> None:
        """Accept connections, but hold their bytes."""
        self._responses.clear()
        if not only_responses:
            self._requests.clear()

    def restore(self) -> None:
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
        try:
            with suppress(OSError):
                responses, target = await asyncio.open_connection("127.0.0.1", self._target_port)
                ends.append(target)
                self._writers.add(target)
                await asyncio.gather(
                    self._copy(reader, target, self._requests),
                    self._copy(responses, writer, self._responses),
                )
        finally:
            for end in ends:
                self._writers.discard(end)
                end.transport.abort()

    async def _copy(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, passing: asyncio.Event
    ) -> None:
        with suppress(OSError):
            while piece := await reader.read(PIECE_BYTES):
                await asyncio.sleep(self.delay_s)
                await passing.wait()
                writer.write(piece)
                await writer.drain()
        writer.close()

"""A webhook's receiver on the loopback address, in the test's process or in one of its own."""

from __future__ import annotations

import asyncio
import contextlib
import json
import ssl
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any, NamedTuple, TextIO

LOOPBACK = "127.0.0.1"
# In place of an answer: the connection is closed, or stays open and silent.
HANG_UP, SILENCE = b"hang up", b"silence"


def answer(status: int, *headers: str, body: bytes = b"") -> bytes:
    lines = (f"HTTP/1.1 {status} Any", *headers, f"Content-Length: {len(body)}", "", "")
    return "\r\n".join(lines).encode() + body


TAKEN = answer(200, body=b"ok")


class Request(NamedTuple):
    """``at_s`` is on the machine's monotonic clock."""

    path: str
    headers: dict[str, str]
    body: str
    at_s: float

    @property
    def id(self) -> str:
        return self.headers["webhook-id"]

    @property
    def event(self) -> Any:
        return json.loads(self.body)["data"]


class Receiver:
    """Answers each request with ``reply``, after ``delay_s``; ``taken`` are those with TAKEN."""

    def __init__(self, reply: bytes | Callable[[Request], bytes] = TAKEN, delay_s: float = 0.0):
        self.reply = reply
        self.delay_s = delay_s
        self.port = 0
        self.requests: list[Request] = []
        self.taken: list[Request] = []
        self.connections = 0
        self.open: dict[asyncio.StreamWriter, asyncio.Task[None]] = {}

    @property
    def origin(self) -> str:
        return f"{LOOPBACK}:{self.port}"

    @contextlib.asynccontextmanager
    async def listening(
        self, port: int = 0, tls: ssl.SSLContext | None = None
    ) -> AsyncIterator[Receiver]:
        server = await asyncio.start_server(self._accept, LOOPBACK, port, ssl=tls)
        self.port = server.sockets[0].getsockname()[1]
        try:
            yield self
        finally:
            server.close()
            await self.hang_up()

    async def hang_up(self) -> None:
        """Close all connections."""
        tasks = list(self.open.values())
        for writer, task in self.open.items():
            writer.transport.abort()
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await asyncio.sleep(0)

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.connections += 1
        self.open[writer] = asyncio.ensure_future(self._serve(reader, writer))
        self.open[writer].add_done_callback(lambda _: self.open.pop(writer))

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError, asyncio.IncompleteReadError):
            while True:
                request = await _read(reader)
                self.requests.append(request)
                await asyncio.sleep(self.delay_s)
                reply = self.reply if isinstance(self.reply, bytes) else self.reply(request)
                if reply == HANG_UP:
                    break
                if reply == TAKEN:
                    self.taken.append(request)
                if reply != SILENCE:
                    writer.write(reply)
        writer.transport.abort()


async def _read(reader: asyncio.StreamReader) -> Request:
    first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
    headers = {name.lower(): value for name, _, value in (each.partition(": ") for each in lines)}
    body = await reader.readexactly(int(headers.get("content-length", 0)))
    return Request(first.split()[1], headers, body.decode(), time.monotonic())


class ReceiverProcess:
    """A receiver that can be killed; it appends each request to a file before it answers."""

    def __init__(self, port: int, file: Path, delay_s: float) -> None:
        self.origin = f"{LOOPBACK}:{port}"
        self._file = file
        self._arguments = (str(port), str(file), str(delay_s))
        self._process: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> ReceiverProcess:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def start(self) -> None:
        """Return once it listens; blocks."""
        command = ("setpriv", "--pdeathsig", "KILL", sys.executable, __file__, *self._arguments)
        self._process = subprocess.Popen(command, stdout=subprocess.PIPE)
        assert self._process.stdout is not None
        with self._process.stdout as said:
            assert said.readline(), "the receiver has started"

    def kill(self) -> None:
        assert self._process is not None
        self._process.kill()
        self._process.wait()

    def count(self) -> int:
        return self._file.read_bytes().count(b"\n")

    def taken(self) -> list[Request]:
        return [Request(*json.loads(line)) for line in self._file.read_text().split("\n")[:-1]]


async def _serve_into(file: TextIO, port: int, delay_s: float) -> None:
    def note(request: Request) -> bytes:
        file.write(json.dumps(request) + "\n")
        return TAKEN

    async with Receiver(note, delay_s).listening(port):
        print("listening", flush=True)
        await asyncio.Event().wait()


if __name__ == "__main__":
    with Path(sys.argv[2]).open("a", buffering=1) as lines_out:
        asyncio.run(_serve_into(lines_out, int(sys.argv[1]), float(sys.argv[3])))

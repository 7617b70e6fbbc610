"""Runs the index's writer in a child process, which ends when its standard input does.

A thread would compete with the event loop for the interpreter lock: 1,000 rows cost the replica
38 ms of CPU time that way, and 1.2 ms this way. The child needs 40 MiB and SQLite's cache.
"""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import signal
import sys
from asyncio.subprocess import PIPE, Process
from pathlib import Path

from msgspec import msgpack

from controlplane.features.federation.index.writer import IndexWriter, Job, Outcome
from shared.text.units import MIB

# A page of rows fits, so the event loop sends it in one turn instead of ten.
PIPE_BYTES = MIB
_LENGTH_BYTES = 4


class WriterProcess:
    """Runs one job at a time; starts the child with the first one, and again after it has ended."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._child: Process | None = None
        self._turn = asyncio.Lock()

    async def run(self, job: Job) -> Outcome:
        # A cancelled caller must not leave its outcome in the pipe for the next one.
        return await asyncio.shield(self._exchange(job))

    async def close(self) -> None:
        async with self._turn:
            await self._end()

    async def _exchange(self, job: Job) -> Outcome:
        async with self._turn:
            try:
                if self._child is None:
                    command = (sys.executable, "-m", __name__, str(self._path))
                    self._child = await asyncio.create_subprocess_exec(
                        *command, stdin=PIPE, stdout=PIPE
                    )
                jobs, outcomes = self._child.stdin, self._child.stdout
                assert jobs is not None
                assert outcomes is not None
                jobs.write(_framed(job))
                length = int.from_bytes(await outcomes.readexactly(_LENGTH_BYTES))
                return msgpack.decode(await outcomes.readexactly(length), type=Outcome)
            except (OSError, EOFError) as error:
                await self._end()
                return Outcome(failure=f"its writing process has ended: {error}")

    async def _end(self) -> None:
        child, self._child = self._child, None
        if child is not None:
            with contextlib.suppress(ProcessLookupError):
                child.kill()
            await child.wait()


def _framed(message: Job | Outcome) -> bytes:
    data = msgpack.encode(message)
    return len(data).to_bytes(_LENGTH_BYTES) + data


def main() -> None:
    # Signals for the replica's whole process group are the replica's to handle.
    for number in (signal.SIGINT, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    with contextlib.suppress(OSError):
        fcntl.fcntl(sys.stdin, fcntl.F_SETPIPE_SZ, PIPE_BYTES)
    writer, jobs, outcomes = IndexWriter(Path(sys.argv[1])), sys.stdin.buffer, sys.stdout.buffer
    decoder: msgpack.Decoder[Job] = msgpack.Decoder(Job)
    while length := int.from_bytes(jobs.read(_LENGTH_BYTES)):
        data = jobs.read(length)
        if len(data) < length:
            break
        outcomes.write(_framed(writer.run(decoder.decode(data))))
        outcomes.flush()
    writer.close()


if __name__ == "__main__":
    main()

"""Runs OVN's programs below ``parent.py``, connects to them, and notices when one fails."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import signal
import sys
from asyncio.subprocess import PIPE, Process
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import msgspec

from controlplane.features.ovn import parent
from controlplane.features.ovn.ovsdb import CALL_LIMIT_S, Connection
from controlplane.features.ovn.programs import Programs
from shared.errors import Unavailable

log = logging.getLogger("controlplane.ovn.processes")

BEAT_S = 0.5
# How often each program is asked whether it still works.
PROBE_S = 2.0
# The parent answers a beat at once, unless the machine has no time for it.
UNANSWERED_BEATS_MAX = 20
END_LIMIT_S = 2.0
SOCKET_POLL_S = 0.01

# Their warnings are mostly about peers that come and go, and about their own speed.
_LOGGING = ("-vany:off", "-vconsole:warn", "-vtimeval:off", "-vPATTERN:console:%p|%A|%m")
_LEVELS = {"WARN": logging.INFO, "ERR": logging.WARNING, "EMER": logging.WARNING}
_LINE_BYTES_MAX = 2000


class Processes:
    """Programs that work and end together. ``fault`` says why they have ended, once they have."""

    def __init__(
        self, programs: Programs, folder: Path, process: Process, on_fault: Callable[[], None]
    ) -> None:
        assert process.stdin is not None
        self.fault = ""
        self._programs = programs
        self._folder = folder
        self._process = process
        self._pipe = process.stdin
        self._on_fault = on_fault
        self._unanswered_beats = 0
        self._was_killed = False
        self._last_error = ""
        self._connections: list[Connection] = []
        self._watching = [asyncio.create_task(self._beat())]
        self._ended = asyncio.create_task(self._follow_parent())

    async def start(self, name: str, program: str, *arguments: str) -> Connection:
        """Start a program, and return the connection to its control socket."""
        socket = f"{name}.ctl"
        command = (self._programs.path(program), *_LOGGING, f"--unixctl={socket}", *arguments)
        self._send(msgspec.json.encode(command))
        control = await self.connect(socket, program)
        self._watching.append(asyncio.create_task(self._probe(control)))
        return control

    async def connect(self, socket: str, title: str) -> Connection:
        """Connect to a socket in the folder, as soon as its program has made it."""
        deadline_s = asyncio.get_running_loop().time() + CALL_LIMIT_S
        # The path of a socket has at most 107 bytes, that of the folder may have more.
        folder = os.open(self._folder, os.O_PATH | os.O_DIRECTORY)
        try:
            while asyncio.get_running_loop().time() < deadline_s:
                self.check()
                with contextlib.suppress(FileNotFoundError, ConnectionError):
                    streams = await asyncio.open_unix_connection(f"/proc/self/fd/{folder}/{socket}")
                    self._connections.append(Connection(title, *streams))
                    return self._connections[-1]
                await asyncio.sleep(SOCKET_POLL_S)
        finally:
            os.close(folder)
        raise Unavailable(f"{title} did not start within {CALL_LIMIT_S:g} s")

    def check(self) -> None:
        """Raise Unavailable if the programs have ended."""
        if self.fault:
            raise Unavailable(self.fault)

    async def fail(self, error: Exception) -> Unavailable:
        """End all programs after an error, and return the error with its first cause."""
        why = await self._end()
        self._set_fault(why or str(error))
        return Unavailable(self.fault)

    async def close(self) -> None:
        self.fault = self.fault or "OVN's processes were stopped"
        for task in self._watching:
            task.cancel()
        try:
            await self._end()
        finally:
            await asyncio.gather(*(connection.close() for connection in self._connections))
            await asyncio.wait(self._watching)

    async def _end(self) -> str:
        """Have the parent end all, or kill all if it does not. Return its own reason, if any."""
        self._pipe.close()
        try:
            await asyncio.wait({self._ended}, timeout=END_LIMIT_S)
        finally:
            if self._process.returncode is None:
                self._was_killed = True
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(self._process.pid, signal.SIGKILL)
        await asyncio.wait({self._ended}, timeout=END_LIMIT_S)
        return self._ended.result() if self._ended.done() else ""

    def _set_fault(self, why: str) -> None:
        if not self.fault:
            self.fault = why
            self._on_fault()

    def _send(self, line: bytes) -> None:
        if not self._pipe.is_closing():
            self._pipe.write(line + b"\n")

    async def _beat(self) -> None:
        while self._unanswered_beats < UNANSWERED_BEATS_MAX:
            self._unanswered_beats += 1
            self._send(b"")
            await asyncio.sleep(BEAT_S)
        await self.fail(Unavailable("the parent process of OVN's programs hangs"))

    async def _probe(self, control: Connection) -> None:
        try:
            while True:
                await asyncio.sleep(PROBE_S)
                await control.call("version")
        except Unavailable as error:
            await self.fail(error)

    async def _follow_parent(self) -> str:
        """Wait until every process has ended, and return why; empty if the replica asked for it."""
        why, _ = await asyncio.gather(self._read_answers(), self._pass_on_logs())
        if (status := await self._process.wait()) and not self._was_killed:
            why = f"the parent process of OVN's programs ended with status {status}"
        if why and self._last_error and "with status" in why:
            why = f"{why}: {self._last_error}"
        if why:
            self._set_fault(why)
        return why

    async def _read_answers(self) -> str:
        assert self._process.stdout is not None
        last = b""
        async for line in self._process.stdout:
            self._unanswered_beats, last = 0, line
        return last.decode(errors="replace").strip()

    async def _pass_on_logs(self) -> None:
        assert self._process.stderr is not None
        unfinished = b""
        while data := await self._process.stderr.read(1 << 16):
            *lines, unfinished = (unfinished[:_LINE_BYTES_MAX] + data).split(b"\n")
            for line in lines:
                self._log(line[:_LINE_BYTES_MAX].decode(errors="replace"))

    def _log(self, line: str) -> None:
        level, _, rest = line.partition("|")
        program, _, text = rest.partition("|")
        if level not in _LEVELS:  # the last words of a program have no pattern
            level, program, text = "ERR", "", line
        if level != "WARN":
            self._last_error = text
        log.log(_LEVELS[level], "OVN: %s", text, extra={"program": program})


@contextlib.asynccontextmanager
async def running(
    programs: Programs, folder: Path, on_fault: Callable[[], None] = lambda: None
) -> AsyncIterator[Processes]:
    """Run the parent process in ``folder``, where all sockets are. Nothing outlasts the context."""
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-I", "-S", parent.__file__, str(os.getpid())),
        stdin=PIPE,
        stdout=PIPE,
        stderr=PIPE,
        cwd=folder,
        env={"OVS_RUNDIR": str(folder), "OVN_RUNDIR": str(folder)},
        start_new_session=True,
    )
    processes = Processes(programs, folder, process, on_fault)
    try:
        yield processes
    finally:
        await processes.close()

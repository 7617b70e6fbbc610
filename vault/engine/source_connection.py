"""Sends the importer to an import source over ssh, and takes in what it answers.

Nothing that comes back is trusted. The vault uses this module as well: standard library only.
"""

from __future__ import annotations

import contextlib
import fcntl
import functools
import json
import subprocess
import threading
from collections.abc import Mapping
from pathlib import Path
from queue import Empty, Queue
from typing import IO, Any, cast

from vault.engine.faults import Fault
from vault.engine.order_types import Route
from vault.importer import frames

UNREACHABLE, FAILED = "source_unreachable", "source_failed"
# All that the login's shell ever sees. It suits sh, csh and fish.
COMMAND = (
    "env LC_ALL=C.UTF-8 python3 -I -B -c "
    "'import sys;exec(sys.stdin.buffer.read(int(sys.stdin.buffer.readline())))'"
)
# Thousands of VMs with their UEFI variables; an answer to a replica may have twice as much.
FRAME_BYTES_MAX = 32 * 1024 * 1024
LOGIN_TEXT_BYTES_MAX = 65536
STDERR_BYTES_MAX = 4096
PIPE_BYTES = 1024 * 1024
END_LIMIT_S = 2.0
_SSH_FAILED, _NO_SUCH_COMMAND = 255, 127


class SourceConnection:
    """One ssh connection with one order. Any thread may send and close, one receives."""

    def __init__(self, route: Route, order: Mapping[str, Any]) -> None:
        """Raises OSError if ssh cannot be started."""
        self._route = route
        self._is_greeted = False
        self._stderr = b""
        self._to_send: Queue[bytes | None] = Queue()
        if not route["local"]:
            self._to_send.put(_program())
        self.send(frames.ORDER, json.dumps({**order, **route["place"]}).encode())
        pipe = subprocess.PIPE
        command = route["local"] or (*route["ssh"], COMMAND)
        self._ssh = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, cwd="/")
        self._output = cast(IO[bytes], self._ssh.stdout)
        with contextlib.suppress(OSError):
            for stream in (self._output, cast(IO[bytes], self._ssh.stdin)):
                fcntl.fcntl(stream, fcntl.F_SETPIPE_SZ, PIPE_BYTES)
        self._listener = threading.Thread(target=self._listen, daemon=True)
        self._listener.start()
        threading.Thread(target=self._write, daemon=True).start()

    def send(self, kind: bytes, body: bytes = b"") -> None:
        """Queue a frame; it never blocks."""
        self._to_send.put(frames.HEADER.pack(kind, len(body)) + body)

    def receive(self) -> tuple[bytes, bytes]:
        """Return the kind and body of the next frame. Raises Fault, also for the importer's."""
        try:
            if not self._is_greeted:
                self._await_greeting()
            kind, body = frames.read_frame(self._output, FRAME_BYTES_MAX)
        except EOFError:
            raise self._explain_end() from None
        except ValueError as error:
            raise self.protocol_error(str(error)) from error
        if kind == frames.FAULT:
            raise Fault(FAILED, f"{self._route['url']}: {printable(body[:STDERR_BYTES_MAX])}")
        if kind == frames.SILENT:
            reason = printable(body[:STDERR_BYTES_MAX])
            raise Fault(UNREACHABLE, f"{self._route['url']} cannot be reached: {reason}")
        return kind, body

    def protocol_error(self, what: str) -> Fault:
        """Return the fault for an answer that no importer gives."""
        return Fault(FAILED, f"{self._route['url']} sent an invalid response: {what}")

    def end(self) -> None:
        """End the connection, so that ``receive`` fails.

        A local importer ends when its input does: it must finish a change, and log out.
        """
        if not self._route["local"]:
            self._ssh.kill()
        self._to_send.put(None)

    def close(self) -> None:
        """End the connection and free all; for the thread that receives."""
        self.end()
        self._output.close()
        self._ssh.wait()

    def _await_greeting(self) -> None:
        left = LOGIN_TEXT_BYTES_MAX
        while (line := self._output.readline(left)) != frames.GREETING:
            if not line:
                raise EOFError
            left -= len(line)
            if left <= 0:
                raise ValueError("its login shell prints too much output")
        self._is_greeted = True

    def _write(self) -> None:
        with contextlib.suppress(OSError), cast(IO[bytes], self._ssh.stdin) as stream:
            while (data := self._next_to_send()) is not None:
                stream.write(data)
                stream.flush()

    def _next_to_send(self) -> bytes | None:
        try:
            return self._to_send.get(timeout=frames.ALIVE_PERIOD_S)
        except Empty:
            return frames.HEADER.pack(frames.ALIVE, 0)

    def _listen(self) -> None:
        with cast(IO[bytes], self._ssh.stderr) as stream:
            while line := stream.readline(STDERR_BYTES_MAX):
                self._stderr = (self._stderr + line)[-STDERR_BYTES_MAX:]

    def _explain_end(self) -> Fault:
        with contextlib.suppress(subprocess.TimeoutExpired):
            self._ssh.wait(END_LIMIT_S)
        self._listener.join(END_LIMIT_S)
        url, status = self._route["url"], self._ssh.returncode
        lines = self._stderr.strip().splitlines()
        reason = printable(b" ".join(lines[-2:]))[-400:]
        if self._is_greeted:
            return Fault(
                UNREACHABLE, f"the connection to {url} was lost: {reason or 'it was closed'}"
            )
        if self._route["local"]:
            return Fault(FAILED, f"the vault cannot run its importer for {url}: {reason}")
        if status == _SSH_FAILED and b"Host key verification failed" in self._stderr:
            return Fault(
                FAILED,
                f"{url} presents a different host key than the one that was confirmed. If the "
                "change is expected, run `novacron import source set NAME --confirm-host-key`",
            )
        if status == _SSH_FAILED and b"Permission denied (" in self._stderr:
            remedy = "Add this line to .ssh/authorized_keys on that host"
            return Fault(FAILED, f"{url}: {reason} {remedy}: {self._route['authorized_line']}")
        if status is None or status < 0 or status == _SSH_FAILED:
            return Fault(UNREACHABLE, f"{url} cannot be reached: {reason or 'ssh exited'}")
        if status == _NO_SUCH_COMMAND:
            return Fault(FAILED, f"{url} has no python3 ({reason}): install it there")
        return Fault(
            FAILED,
            f"{url} cannot run the import helper ({reason or f'status {status}'}): it needs Python "
            "3.6 or newer, a user with a shell, and no command= in the key's line",
        )


def printable(data: bytes) -> str:
    """Return words of a source as one line that cannot steer a terminal."""
    text = data.decode("utf-8", "replace")
    return " ".join("".join(each if each.isprintable() else " " for each in text).split())


@functools.cache
def _program() -> bytes:
    """Return what ``COMMAND`` and then the loader read."""
    package = Path(frames.__file__).parent
    sources = {"vault/__init__.py": ""} | {
        f"vault/importer/{path.relative_to(package)}": path.read_text("utf-8")
        for path in package.rglob("*.py")
    }
    loader = sources.pop("vault/importer/loader.py").encode()
    return b"%d\n%b%b\n" % (len(loader), loader, json.dumps(sources).encode())

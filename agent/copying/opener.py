"""Asks ``novacron-files.socket`` for descriptors of files in pools, which only root can open.

Each connection is served by a process of its own, so a hung pool blocks no other caller.
"""

from __future__ import annotations

import contextlib
import json
import socket
from collections.abc import Iterator
from pathlib import Path

from agent.copying.wire import CopyFault, Interrupted

ANSWER_BYTES_MAX = 8192


class Missing(CopyFault):
    """The file does not exist."""


class CallFailed(CopyFault):
    """The unit has admitted the request, and a system call for it has failed."""


class Opener:
    """One connection. Its methods raise CopyFault, with the file's name and the reason."""

    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection

    def for_reading(self, path: str) -> int:
        return self._ask("read", path)[0]

    def for_writing(self, path: str) -> int:
        """Return a descriptor that locks the file against QEMU and other copies."""
        return self._ask("write", path)[0]

    def flush(self, path: str) -> None:
        """Make a file durable, with its entry in the directory."""
        self._ask("flush", path)

    def _ask(self, verb: str, path: str) -> list[int]:
        try:
            self._connection.send(request(verb, path))
            data, descriptors, _, _ = socket.recv_fds(self._connection, ANSWER_BYTES_MAX, 1)
        except OSError as error:
            raise Interrupted(f"novacron-files.socket does not answer: {error}") from error
        if not data:
            raise Interrupted("novacron-files.socket closed the connection: see its journal")
        if error_word := (answer := json.loads(data)).get("error"):
            kinds = {"missing": Missing, "busy": Interrupted, "failed": CallFailed}
            kind = kinds.get(error_word, CopyFault)
            raise kind(f"volume {Path(path).name!r} cannot be opened: {answer['reason']}")
        if not descriptors and verb != "flush":
            raise CopyFault(f"volume {Path(path).name!r} cannot be opened: too many open files")
        return descriptors


def request(verb: str, path: str) -> bytes:
    return json.dumps({"verb": verb, "path": path}).encode()


@contextlib.contextmanager
def connected(files_socket: str) -> Iterator[Opener]:
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as connection:
        try:
            connection.connect(files_socket)
        except OSError as error:
            raise Interrupted(
                f"cannot connect to {files_socket} ({error.strerror}): run `systemctl start "
                "novacron-files.socket`"
            ) from error
        yield Opener(connection)


@contextlib.contextmanager
def storage_errors(doing: str, path: str) -> Iterator[None]:
    """Raise CopyFault for the block's OSError, which would pass for one of the connection."""
    try:
        yield
    except OSError as error:
        reason = error.strerror or error
        raise CopyFault(f"volume {Path(path).name!r} cannot be {doing}: {reason}") from error

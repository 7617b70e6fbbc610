"""Exchanges messages between the vault and an engine: JSON objects and open connections.

Both ends use it, under different Pythons: standard library only.
"""

from __future__ import annotations

import contextlib
import json
import socket
import struct
import threading
from collections.abc import Mapping
from typing import Any, NamedTuple

_LENGTH = struct.Struct("!I")
# A node opens a connection for each disk, and each comes by a message of its own; an extraction
# has a file for each disk of a VM.
DESCRIPTORS_MAX = 64


class Message(NamedTuple):
    """``descriptors`` are open files that the receiver now owns."""

    fields: dict[str, Any]
    descriptors: list[int]


class Channel:
    """One end of a connected unix socket. Any thread may send, one receives."""

    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection
        self._sending = threading.Lock()

    def send(self, fields: Mapping[str, Any], *descriptors: int) -> None:
        """Send a message; the receiver gets copies of ``descriptors``. Raises OSError."""
        data = json.dumps(fields).encode()
        header = _LENGTH.pack(len(data))
        with self._sending:
            if descriptors:
                socket.send_fds(self._connection, [header], descriptors)
                self._connection.sendall(data)
            else:
                self._connection.sendall(header + data)

    def receive(self) -> Message:
        """Return the next message. Raises EOFError when the other end has gone."""
        try:
            header, descriptors, _, _ = socket.recv_fds(
                self._connection, _LENGTH.size, DESCRIPTORS_MAX
            )
            if header:
                header += self._read(_LENGTH.size - len(header))
                return Message(json.loads(self._read(*_LENGTH.unpack(header))), list(descriptors))
        except OSError as error:
            raise EOFError(str(error)) from error
        raise EOFError("the other end has closed the channel")

    def close(self) -> None:
        """End the channel, also for a thread that is receiving."""
        with contextlib.suppress(OSError):
            self._connection.shutdown(socket.SHUT_RDWR)
        self._connection.close()

    def _read(self, count: int) -> bytes:
        data = bytearray()
        while len(data) < count:
            part = self._connection.recv(count - len(data))
            if not part:
                raise EOFError("the peer disconnected in the middle of a message")
            data += part
        return bytes(data)

"""Sends entries to systemd's journal, in its native protocol.

https://systemd.io/JOURNAL_NATIVE_PROTOCOL describes it: an entry is a datagram of fields. One that
is too long for a datagram is sent as a sealed file in memory. Standard library only, since relay
processes use it.
"""

from __future__ import annotations

import errno
import fcntl
import os
import socket
import sys
from collections.abc import Mapping

from shared.runtime import linux

SOCKET = "/run/systemd/journal/socket"

STDERR_FD = 2

_TOO_LONG = (errno.EMSGSIZE, errno.ENOBUFS)
# F_ADD_SEALS, and the seals against writing, resizing and further seals.
# Some builds of Python lack their names.
_ADD_SEALS, _READ_ONLY = 1033, 0b1111


def is_stderr(environ: Mapping[str, str]) -> bool:
    """Return whether stderr leads to journald: systemd.exec(5) describes this check."""
    stderr = os.fstat(STDERR_FD)
    return environ.get("JOURNAL_STREAM") == f"{stderr.st_dev}:{stderr.st_ino}"


def open_sender() -> socket.socket:
    sender = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    # Entries that journald has not read yet count against this buffer.
    sender.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 8 << 20)
    return sender


def send(
    fields: Mapping[str, str | tuple[str, ...]],
    address: str = SOCKET,
    *,
    wait: bool = True,
    sender: socket.socket | None = None,
) -> None:
    """Send an entry; the names of its fields are sent in capitals. Raises OSError.

    A tuple holds several values of one field. Without ``wait``, BlockingIOError says that journald
    is too slow. Whoever sends many entries keeps a ``sender``.
    """
    if sender is None:
        with open_sender() as own:
            own.setblocking(wait)
            send(fields, address, sender=own)
        return
    entry = b"".join(
        _field(name, value)
        for name, values in fields.items()
        for value in ((values,) if isinstance(values, str) else values)
    )
    try:
        sender.sendto(entry, address)
    except OSError as error:
        if error.errno not in _TOO_LONG:
            raise
        _send_as_file(sender, entry, address)


def _send_as_file(sender: socket.socket, entry: bytes, address: str) -> None:
    descriptor = linux.memfd_create("journal-entry")
    with os.fdopen(descriptor, "wb") as file:
        file.write(entry)
        file.flush()
        fcntl.fcntl(file, _ADD_SEALS, _READ_ONLY)
        # In Python 3.11 socket.send_fds ignores the address.
        rights = (socket.SOL_SOCKET, socket.SCM_RIGHTS, descriptor.to_bytes(4, sys.byteorder))
        sender.sendmsg([], [rights], 0, address)


def _field(name: str, value: str) -> bytes:
    """Return a field as the protocol wants it: a value of several lines with its length."""
    key, data = name.upper().encode(), value.encode(errors="replace")
    if b"\n" not in data:
        return key + b"=" + data + b"\n"
    return key + b"\n" + len(data).to_bytes(8, "little") + data + b"\n"

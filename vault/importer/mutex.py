"""Gives one importer of a host at a time access to a VM.

A mutex is an abstract unix socket: it leaves no file, ends with its process, and is not inherited
by the programs that the process runs.
"""

import contextlib
import errno
import hashlib
import itertools
import os
import socket
import struct
import threading
import time
from typing import Callable, List

from vault.importer.frames import SourceRequestFailed

# Starting a guest with much memory takes that long.
WAIT_LIMIT_S = 60.0
PAUSE_S = 0.05
END_LIMIT_S = 10.0
_CREDENTIALS = struct.Struct("3i")


def acquire_lock(source: str, key: str) -> socket.socket:
    """Wait until no other request acts on a VM; closing the result releases the lock."""
    return _bind(_name("turn", source, key), lambda: None)


def acquire_slot(source: str, slots: range) -> socket.socket:
    """Wait until one of a source's slots for requests is free; closing the result frees it.

    One process at a time tries them, so that nobody takes a slot back from those who wait.
    """
    with _bind_any([_name("queue", source, str(slots))]):
        return _bind_any([_name("slot", source, str(number)) for number in slots])


def _bind_any(names: List[bytes]) -> socket.socket:
    slot = socket.socket(socket.AF_UNIX)
    for name in itertools.cycle((*names, None)):
        if name is None:
            time.sleep(PAUSE_S)
            continue
        try:
            slot.bind(name)
            break
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
    return slot


def hold_disks(source: str, key: str, release: Callable[[], None]) -> None:
    """Mark this process as the one that locks a VM's disks; ``end_reader`` calls ``release``."""
    listener = _bind(_name("disks", source, key), lambda: end_reader(source, key))
    listener.listen()

    def listen() -> None:
        while True:
            with listener.accept()[0] as caller:
                found = caller.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
                if _CREDENTIALS.unpack(found)[1] in (0, os.geteuid()):
                    release()

    threading.Thread(target=listen, daemon=True).start()


def end_reader(source: str, key: str) -> None:
    """End a copy that locks a VM's disks, and wait for that.

    One whose link was cut would otherwise keep the guest from starting until it notices.
    """
    with socket.socket(socket.AF_UNIX) as connection, contextlib.suppress(OSError):
        connection.settimeout(END_LIMIT_S)
        connection.connect(_name("disks", source, key))
        connection.recv(1)


def _bind(name: bytes, when_in_use: Callable[[], None]) -> socket.socket:
    deadline_s = time.monotonic() + WAIT_LIMIT_S
    mutex = socket.socket(socket.AF_UNIX)
    while True:
        try:
            mutex.bind(name)
            return mutex
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
        if time.monotonic() > deadline_s:
            raise SourceRequestFailed(
                "an earlier request for this VM is still in progress: check the source host for a "
                "hung `virsh` or `qm`"
            )
        when_in_use()
        time.sleep(PAUSE_S)


def _name(purpose: str, source: str, key: str) -> bytes:
    digest = hashlib.sha256(ascii((source, key)).encode()).hexdigest()
    return f"\0novacron-{purpose}-{digest}".encode()

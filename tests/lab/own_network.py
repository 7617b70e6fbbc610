"""Gives a test's process a network of its own, from which no route leads out.

A lab that is built there has its bridges there, too; whoever talks to it can reach nothing else.
"""

from __future__ import annotations

import ctypes
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.lab.commands import run
from tests.lab.layout import require_root

CLONE_NEWNET = 0x4000_0000


@contextmanager
def own_network() -> Iterator[None]:
    """Move this thread, and all that it starts from now on, into a new network namespace.

    The namespace ends with the last process in it. Raises LabError without root.
    """
    require_root()
    libc = ctypes.CDLL(None, use_errno=True)
    before = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
    try:
        _check(libc.unshare(CLONE_NEWNET))
        try:
            run("ip", "link", "set", "lo", "up")
            yield
        finally:
            _check(libc.setns(before, CLONE_NEWNET))
    finally:
        os.close(before)


@contextmanager
def network_of(pid: int) -> Iterator[None]:
    """Move this thread, and all that it starts from now on, into a process's network namespace."""
    libc = ctypes.CDLL(None, use_errno=True)
    own, other = Path("/proc/thread-self/ns/net"), Path(f"/proc/{pid}/ns/net")
    with own.open() as before, other.open() as target:
        _check(libc.setns(target.fileno(), CLONE_NEWNET))
        try:
            yield
        finally:
            _check(libc.setns(before.fileno(), CLONE_NEWNET))


def _check(result: int) -> None:
    if result != 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))

"""Runs one shell command for as long as its terminal lives and has the lease.

This is a program of its own, since a terminal can be killed or suspended, or wait for a replica. It
needs only the standard library. Its arguments are the command, and a prefix for lines of output.
Each line of stdin is the time, by ``boottime_s``, until which the command may run; after that time
it is suspended. The end of stdin ends it. The exit status is the command's.
"""

from __future__ import annotations

import contextlib
import os
import select
import signal
import subprocess
import sys
import threading
import time
from typing import IO

# Timers stand still while a machine sleeps, so this is how long a command may run after that.
POLL_S = 0.05
# From SIGTERM to SIGKILL.
GRACE_S = 5.0
_CLOCK = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


def boottime_s() -> float:
    """Return a time that all processes share, and that goes on while the machine sleeps."""
    return time.clock_gettime(_CLOCK)


def _next_limit(limit_s: float) -> float | None:
    """Return the newest limit after a short wait; None once the terminal has left."""
    if not select.select([0], [], [], POLL_S)[0]:
        return limit_s
    lines = os.read(0, 1 << 16).split()
    return float(lines[-1]) if lines else None


def _groups(session: int) -> set[int]:
    """Return a session's process groups: timeout(1) makes its own. Without /proc, the first."""
    groups = {session}
    with contextlib.suppress(FileNotFoundError):
        for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):  # noqa: PTH208
            with contextlib.suppress(ProcessLookupError, PermissionError):
                if os.getsid(pid) == session:
                    groups.add(os.getpgid(pid))
    return groups


def _signal(process: subprocess.Popen[bytes], number: int) -> None:
    done: set[int] = set()
    while groups := _groups(process.pid) - done:
        # Children end first, since the kernel continues a stopped group whose parent has ended.
        for group in sorted(groups, reverse=number != signal.SIGSTOP):
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(group, number)
        if number not in (signal.SIGSTOP, signal.SIGKILL):
            return  # The command still runs, and may make new groups for ever.
        done |= groups


def _copy(output: IO[bytes], prefix: bytes) -> None:
    """The command writes to a pipe of its own, so that it outlives the reader of stderr."""
    while data := output.readline(1 << 16) if prefix else os.read(output.fileno(), 1 << 16):
        with contextlib.suppress(OSError):
            os.write(2, prefix + data.removesuffix(b"\n") + b"\n" if prefix else data)


def supervise(command: str, prefix: str) -> int:
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    limit_s: float | None = 0.0
    while limit_s is not None and limit_s <= boottime_s():
        limit_s = _next_limit(limit_s)
    if limit_s is None:
        return 1
    # Without a controlling terminal, ssh and sudo fail at once instead of waiting for an answer.
    process = subprocess.Popen(
        ("/bin/sh", "-c", command),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        start_new_session=True,
    )
    copier = threading.Thread(target=_copy, args=(process.stdout, prefix.encode()), daemon=True)
    copier.start()
    is_suspended = False
    with contextlib.suppress(KeyboardInterrupt):
        while limit_s is not None and process.poll() is None:
            if is_suspended != (limit_s <= boottime_s()):
                is_suspended = not is_suspended
                _signal(process, signal.SIGSTOP if is_suspended else signal.SIGCONT)
            limit_s = _next_limit(limit_s)
    # A suspended command must not run again: its node may be another terminal's by now.
    if not is_suspended:
        _signal(process, signal.SIGTERM)
        with contextlib.suppress(subprocess.TimeoutExpired, KeyboardInterrupt):
            process.wait(GRACE_S)
    _signal(process, signal.SIGKILL)
    status = process.wait()
    copier.join(1.0)  # A daemon that it has started, such as ssh's master, may keep the pipe.
    return status if status >= 0 else 128 - status


if __name__ == "__main__":
    os._exit(supervise(*sys.argv[1:]))

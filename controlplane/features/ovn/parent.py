"""Runs OVN's programs for a replica, and ends them when the replica hangs or is gone.

Nodes stay with a database for as long as it answers, also with that of a leader that hangs and has
been replaced. So this process ends all programs once the replica's beat is missing, its pipe is
closed, or one of them has ended or been stopped.

Each line on standard input is a beat. An empty one is sent back; any other is a JSON list, a
program to start with its arguments. The last line on standard output says why all has ended. The
programs log to this process's standard error. Standard library only.
"""

from __future__ import annotations

import contextlib
import ctypes
import json
import os
import select
import signal
import subprocess
import sys
import time
from pathlib import Path

HEARTBEAT_TIMEOUT_S = 3.0
REPLICA_HUNG = f"the replica did not respond for {HEARTBEAT_TIMEOUT_S:g} s"
# Short of memory, the kernel ends these processes before the replica, etcd or a guest.
OOM_SCORE_ADJ = 500

_PR_SET_PDEATHSIG = 1
_STDIN, _STDOUT = 0, 1

Children = list["subprocess.Popen[bytes]"]


def main(replica_pid: int) -> None:
    _die_with(replica_pid)
    with contextlib.suppress(OSError):  # it may be higher already
        Path("/proc/self/oom_score_adj").write_text(str(OOM_SCORE_ADJ), encoding="ascii")
    children: Children = []
    try:
        why = _supervise(children)
    except OSError as error:
        why = f"OVN's programs cannot be run: {error}"
    finally:
        for child in children:
            child.kill()
        for child in children:
            child.wait()
    with contextlib.suppress(OSError):
        os.write(_STDOUT, f"{why}\n".encode())


def _supervise(children: Children) -> str:
    """Start programs until all have to end; return why, or nothing if the replica wants that."""
    signals, wake = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    signal.set_wakeup_fd(wake)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    unread, deadline_s = b"", time.monotonic() + HEARTBEAT_TIMEOUT_S
    while True:
        ready = select.select([_STDIN, signals], [], [], max(deadline_s - time.monotonic(), 0))[0]
        if signals in ready:
            os.read(signals, 4096)
        if fault := next(filter(None, map(_fault_of, children)), ""):
            return fault
        if not ready:
            return REPLICA_HUNG
        if _STDIN not in ready:
            continue
        if not (received := os.read(_STDIN, 65536)):
            return ""
        *lines, unread = (unread + received).split(b"\n")
        children.extend(_start(json.loads(line)) for line in lines if line)
        os.write(_STDOUT, b"\n")
        deadline_s = time.monotonic() + HEARTBEAT_TIMEOUT_S


def _start(command: list[str]) -> subprocess.Popen[bytes]:
    parent_pid = os.getpid()
    return subprocess.Popen(
        command,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        preexec_fn=lambda: _die_with(parent_pid),  # noqa: PLW1509 - this process has no threads
    )


def _fault_of(child: subprocess.Popen[bytes]) -> str:
    """Return what has happened to a program; empty if it runs."""
    found = os.waitid(os.P_PID, child.pid, os.WEXITED | os.WSTOPPED | os.WNOHANG | os.WNOWAIT)
    if found is None:
        return ""
    assert isinstance(child.args, list)
    name = Path(child.args[0]).name
    if found.si_code == os.CLD_EXITED:
        return f"{name} ended with status {found.si_status}"
    what = "stopped" if found.si_code == os.CLD_STOPPED else "ended"
    return f"{name} was {what} by signal {found.si_status}"


def _die_with(parent_pid: int) -> None:
    """Have the kernel kill this process when its parent ends, also while it is stopped."""
    if ctypes.CDLL(None, use_errno=True).prctl(_PR_SET_PDEATHSIG, int(signal.SIGKILL), 0, 0, 0):
        raise OSError(ctypes.get_errno(), "prctl failed")
    if os.getppid() != parent_pid:
        os._exit(1)


if __name__ == "__main__":
    main(int(sys.argv[1]))

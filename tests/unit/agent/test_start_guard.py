"""Runs the script of ``novacron-start-guard.service`` on processes that wait in different ways."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.lab.link import wait_until
from tests.lab.start_guard import script

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root reads /proc/PID/syscall")

PRELUDE = """
import ctypes, threading, time
word, hour = ctypes.c_int(0), (ctypes.c_long * 2)(3600, 0)
def futex(operation, timeout=None):
    ctypes.CDLL(None).syscall(202, ctypes.byref(word), operation, 0, timeout, None, -1)
def start_thread():
    threading.Thread(target=time.sleep, args=(3600,)).start()
"""
# How a process waits, and whether nothing can wake it.
WAITS = {
    "futex(0x80)": True,
    "futex(0x189)": True,
    "futex(0x80, hour)": False,
    "futex(0)": False,
    "start_thread(); futex(0x80)": False,
    "time.sleep(3600)": False,
}


def is_waiting(process: subprocess.Popen) -> bool:
    """Return whether a process is in ``futex`` or ``clock_nanosleep``."""
    return Path(f"/proc/{process.pid}/syscall").read_text().split()[0] in ("202", "230")


def test_kills_only_processes_that_can_never_wake_up() -> None:
    with ExitStack() as stack:
        processes = {}
        for wait in WAITS:
            before, _, last = wait.rpartition("; ")
            program = f"{PRELUDE}{before}\nprint(flush=True)\n{last}"
            process = subprocess.Popen(
                (sys.executable, "-S", "-c", program), stdout=subprocess.PIPE
            )
            processes[wait] = stack.enter_context(process)
            stack.callback(process.kill)
        for process in processes.values():
            process.stdout.readline()
            wait_until(lambda: is_waiting(process), "a process to wait")  # noqa: B023
        pids = " ".join(str(process.pid) for process in processes.values())
        # One pass over these processes, and one that has ended.
        once = f'sleep() {{ [ -z "$ran" ] && ran=1; }}; pidof() {{ echo 999999999 {pids}; }}; '

        ran = subprocess.run(("sh", "-c", once + script()), capture_output=True, check=False)

        assert (ran.stdout.count(b"killed process"), ran.stderr) == (sum(WAITS.values()), b"")
        for wait, is_deadlocked in WAITS.items():
            if is_deadlocked:
                assert processes[wait].wait(10) == -signal.SIGKILL
            else:
                assert processes[wait].poll() is None, wait

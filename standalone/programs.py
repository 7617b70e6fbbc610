"""Supervises the programs of a cluster, each with its own user and log.

It does what systemd does for an installed cluster. No program outlives this process. A Ctrl-C in
the terminal does not reach the programs: they are stopped one by one. Guests are not among them.
"""

from __future__ import annotations

import contextlib
import os
import pwd
import shutil
import subprocess
import time
from collections.abc import Callable, Mapping
from pathlib import Path

import msgspec
from msgspec import Struct

from controlplane.cli.core.errors import CliError
from shared.text.units import MIB

Notify = Callable[[str], None]

POLL_S = 0.05
# A program that died is restarted after this time, without limit, like its systemd unit.
RESTART_S = 2.0
# A replica completes its accepted requests before it stops.
END_LIMIT_S = 30.0
# A log is rotated at this size; one old log is retained.
LOG_BYTES_MAX = 50 * MIB
LOG_TAIL_BYTES = 64 * 1024
LOG_TAIL_LINES = 5


class Program(Struct, frozen=True, kw_only=True):
    """A program to run; an empty ``user`` means the user of this process."""

    name: str
    command: tuple[str, ...]
    environment: Mapping[str, str]
    user: str = ""
    capability: str = ""


class _LogLine(Struct, frozen=True):
    """The fields shown of a JSON log line: ours has ``message``, etcd's ``msg``."""

    message: str = ""
    msg: str = ""
    error: str = ""


def as_user(user: str, *options: str, capability: str = "") -> tuple[str, ...]:
    """Return the command prefix that runs a program as a user, with at most one capability."""
    if user:
        known = pwd.getpwnam(user)
        ids = (f"--reuid={known.pw_uid}", f"--regid={known.pw_gid}", "--init-groups")
        allowed = f"-all,+{capability}" if capability else "-all"
        rights = (f"--{kind}={allowed}" for kind in ("inh-caps", "ambient-caps", "bounding-set"))
        options = (*options, *ids, *rights, "--no-new-privs")
    return ("setpriv", *options, "--")


class Programs:
    """Runs programs and restarts them; keeps them in start order."""

    def __init__(self, log_dir: Path, notify: Notify) -> None:
        self._log_dir = log_dir
        self._notify = notify
        self._running: dict[str, tuple[Program, subprocess.Popen[bytes]]] = {}
        self._ended_at_s: dict[str, float] = {}

    def log_file(self, name: str) -> Path:
        return self._log_dir / f"{name}.log"

    def start(self, program: Program) -> None:
        # If this process is killed, the kernel ends the program.
        prefix = as_user(program.user, "--pdeathsig=TERM", capability=program.capability)
        with self.log_file(program.name).open("ab") as log:
            process = subprocess.Popen(
                (*prefix, *program.command),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=dict(program.environment),
                cwd="/",
                start_new_session=True,
                umask=0o077,  # as in the units
            )
        self._running[program.name] = (program, process)

    def runs(self, name: str) -> bool:
        return self._running[name][1].poll() is None

    def wait_until(self, name: str, is_so: Callable[[], bool], limit_s: float) -> None:
        """Wait for ``is_so``. Raises CliError if the program ends or takes too long."""
        deadline_s = time.monotonic() + limit_s
        while not is_so():
            if not self.runs(name):
                status = self._running[name][1].returncode
                raise self._failure(f"{name} exited with status {status}", name)
            if time.monotonic() > deadline_s:
                raise self._failure(f"{name} is not ready after {limit_s:.0f} s", name)
            time.sleep(POLL_S)

    def supervise(self) -> None:
        """Restart programs that have ended, and rotate large logs."""
        now_s = time.monotonic()
        for name, (program, process) in self._running.items():
            if process.poll() is not None:
                if name not in self._ended_at_s:
                    self._ended_at_s[name] = now_s
                    failure = self._failure(f"{name} exited and will be restarted", name)
                    self._notify("\n".join(failure.lines()))
                elif now_s - self._ended_at_s[name] >= RESTART_S:
                    del self._ended_at_s[name]
                    self.start(program)
            self._bound_log(name)

    def end(self) -> None:
        """Stop all programs in reverse start order. Guests keep running."""
        for name in reversed(list(self._running)):
            self.stop(name)

    def stop(self, name: str) -> None:
        """Stop a program if it was started, and do not restart it."""
        if name not in self._running:
            return
        _, process = self._running.pop(name)
        process.terminate()
        try:
            process.wait(END_LIMIT_S)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()

    def _bound_log(self, name: str) -> None:
        path = self.log_file(name)
        if path.stat().st_size > LOG_BYTES_MAX:
            # The program keeps the file open and appends to it, so the file cannot be renamed.
            shutil.copyfile(path, path.with_suffix(".log.1"))
            os.truncate(path, 0)

    def _failure(self, message: str, name: str) -> CliError:
        log = "".join(f"\n    {line}" for line in last_lines(self.log_file(name)))
        return CliError(f"{message}{':' if log else ''}{log}", f"less {self.log_file(name)}")


def last_lines(log: Path) -> list[str]:
    """Return the last lines of a log, with JSON lines reduced to their message."""
    with log.open("rb") as file:
        file.seek(max(0, log.stat().st_size - LOG_TAIL_BYTES))
        lines = file.read().decode(errors="replace").splitlines()
    return [_readable(line) for line in lines if line.strip()][-LOG_TAIL_LINES:]


def _readable(line: str) -> str:
    with contextlib.suppress(msgspec.DecodeError):
        entry = msgspec.json.decode(line, type=_LogLine)
        return ": ".join(filter(None, (entry.message or entry.msg, entry.error))) or line
    return line

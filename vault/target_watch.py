"""Checks each target periodically: whether it is usable, and how much free space it has."""

from __future__ import annotations

import os
import threading
from pathlib import Path

from shared.errors import NovacronError
from shared.messages.vault import TargetState
from shared.runtime.clock import Clock
from shared.runtime.physical_disks import disks_of
from vault.engines import Engines
from vault.faults import EngineFault
from vault.locations import SSH
from vault.target_files import KnownTarget, TargetFiles

# A directory costs a system call, an ssh host a login.
DIRECTORY_PERIOD_S = 20.0
SSH_PERIOD_S = 300.0
# An unreachable file server blocks every access to its files.
IDLE_TIMEOUT_S = 30.0
# borg itself needs space to commit, and to delete.
FREE_BYTES_MIN = 1024**3


class TargetWatch:
    """Keeps the last state of each target. Each check has a thread, since it may hang."""

    def __init__(self, targets: TargetFiles, engines: Engines, clock: Clock) -> None:
        self._targets = targets
        self._engines = engines
        self._clock = clock
        self._lock = threading.Lock()
        self._states: dict[str, TargetState] = {}
        # When the present or last check began.
        self._began_s: dict[str, float] = {}
        self._checking: set[str] = set()

    def states(self) -> tuple[TargetState, ...]:
        """Return the state of each target without waiting for any."""
        return tuple(self._state(known) for known in self._targets.all())

    def check_due(self) -> None:
        """Begin to check each target whose last check was long ago."""
        now_s = self._clock.boottime_s()
        for known in self._targets.all():
            period_s = SSH_PERIOD_S if known.url.startswith(SSH) else DIRECTORY_PERIOD_S
            if now_s - self._began_s.get(known.target, -period_s) >= period_s:
                self.check_now(known.target)

    def check_now(self, target: str) -> None:
        """Begin to check a target, unless a check of it is in progress."""
        known = self._targets.find(target)
        with self._lock:
            if known is None or target in self._checking:
                return
            self._checking.add(target)
            self._began_s[target] = self._clock.boottime_s()
        threading.Thread(target=self._check, args=(known,), daemon=True).start()

    def _check(self, known: KnownTarget) -> None:
        free_bytes, problem, disks = None, "", None
        try:
            if known.url.startswith(SSH):
                self._engines.ask({"do": "check", **known.access}, limit_s=IDLE_TIMEOUT_S)
            else:
                free_bytes, problem = _directory(Path(known.url))
                disks = disks_of(Path(known.url))
        except (EngineFault, NovacronError) as error:
            problem = str(error)
        state = TargetState(
            target=known.target, url=known.url, free_bytes=free_bytes, problem=problem, disks=disks
        )
        with self._lock:
            self._states[known.target] = state
            self._checking.discard(known.target)

    def _state(self, known: KnownTarget) -> TargetState:
        with self._lock:
            state = self._states.get(known.target)
            is_checking = known.target in self._checking
            waited_s = self._clock.boottime_s() - self._began_s.get(known.target, 0.0)
        if is_checking and waited_s > IDLE_TIMEOUT_S:
            problem = f"{known.url} has not responded for {waited_s:.0f} s"
            return TargetState(target=known.target, url=known.url, problem=problem)
        return state or TargetState(target=known.target, url=known.url)


def _directory(path: Path) -> tuple[int | None, str]:
    """Return the free bytes of a target in a directory, and what is wrong with it."""
    try:
        if not (path / "novacron" / "config").exists():
            return None, f"{path} contains no backup target: is its file system mounted?"
        free = os.statvfs(path)
    except OSError as error:
        return None, f"{error.filename or path}: {error.strerror}"
    free_bytes = free.f_bavail * free.f_frsize
    if free_bytes < FREE_BYTES_MIN:
        return free_bytes, f"{path} is almost full: {free_bytes // 1024**2} MiB are free"
    if not os.access(path, os.W_OK):
        return free_bytes, f"the vault's user cannot write to {path}"
    return free_bytes, ""

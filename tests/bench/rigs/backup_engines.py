"""The CPU time of a backup by the vault's engine, and by restic, of one disk.

What serves the disk is counted on neither side: for the engine it is QEMU, for restic the kernel's
cache.
"""

from __future__ import annotations

import contextlib
import os
import resource
import socket
import subprocess
import threading
import time
from pathlib import Path

from shared.messages.vault import EndJob, MakeTarget, SaveDisks, Stage, VaultJobState
from shared.runtime.clock import SystemClock
from tests.bench.rigs.changed_disk import EXPORT, SIZE_BYTES, ChangedDisk
from vault.engines import Engines
from vault.service import VaultService

TARGET = "backup-target-bench"
VM = "vm-bench"
PIECE_BYTES = 1 << 18
POLL_S = 0.05


class OwnEngine:
    """The vault with its engine, without a network; each backup is an increment of the last one."""

    def __init__(self, directory: Path) -> None:
        state_dir = directory / "state"
        state_dir.mkdir()
        self._engines = Engines(directory / "borg", "bench")
        self._vault = VaultService(self._engines, state_dir, 0.0, SystemClock())
        self._vault.answer(MakeTarget(target=TARGET, url=str(directory / "backups")))
        self._last = ""
        self._made = 0

    def cpu_s(self, disk: ChangedDisk) -> float:
        """Back the disk up; return the CPU time of the engine's process."""
        self._made += 1
        backup = f"backup-{self._made:04}"
        asked = SaveDisks(
            target=TARGET, vm=VM, backup=backup, base=self._last, sizes_bytes={EXPORT: SIZE_BYTES}
        )
        with disk.served() as place:
            before_s = _children_s()
            token = self._until(asked, Stage.WAITING).tokens[EXPORT]
            inner = self._vault.jobs.admit(bytes.fromhex(token))
            with inner, socket.socket(socket.AF_UNIX) as outer:
                outer.connect(str(place))
                _join(inner, outer)
            state = self._until(asked, Stage.DONE)
            self._vault.answer(EndJob(work=backup))  # returns once the process has ended
            took_s = _children_s() - before_s
        assert state.backup is not None, "a finished backup has its entry"
        self._last = backup
        return took_s

    def close(self) -> None:
        self._engines.stop()

    def _until(self, asked: SaveDisks, stage: Stage) -> VaultJobState:
        while True:
            state = self._vault.answer(asked)
            assert isinstance(state, VaultJobState), "the answer to this request"
            assert state.stage is not Stage.FAILED, state.problem
            if state.stage is stage and (state.tokens or stage is Stage.DONE):
                return state
            time.sleep(POLL_S)


class Restic:
    """restic, which reads the whole disk each time."""

    def __init__(self, directory: Path) -> None:
        home = directory / "restic"
        self._environ = os.environ | {
            "HOME": str(home),
            "RESTIC_PASSWORD": "bench",
            "RESTIC_REPOSITORY": str(home / "backups"),
        }
        subprocess.run(("restic", "init", "--quiet"), env=self._environ, check=True)

    def cpu_s(self, disk: ChangedDisk) -> float:
        """Back the disk up; return the CPU time of restic's process."""
        before_s = _children_s()
        words = ("restic", "backup", "--quiet", "--stdin", "--stdin-filename", "disk")
        with disk.content.open("rb") as content:
            subprocess.run(words, env=self._environ, stdin=content, check=True)
        return _children_s() - before_s


def _children_s() -> float:
    """Return the CPU time of all processes that this one has started and that have ended."""
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime


def _join(one: socket.socket, other: socket.socket) -> None:
    """Carry data both ways, as a relay does, until one end closes."""

    def carry(source: socket.socket, target: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(PIECE_BYTES):
                target.sendall(data)
        for each in (source, target):
            with contextlib.suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)

    back = threading.Thread(target=carry, args=(one, other))
    back.start()
    carry(other, one)
    back.join()

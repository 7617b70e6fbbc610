"""Runs the helper's programs, loads its kernel modules, and reads its kernel's log."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from pathlib import Path

from agent.browse.guest.files import Failure
from shared.backup_files import frames

_OVERFLOW = "its journals need more memory than the helper has: restore the disk instead"


def run(*command: str) -> tuple[int, str]:
    """Return a program's exit status and output, as Latin-1. A daemon may keep that file open."""
    with os.fdopen(os.open("/run", os.O_TMPFILE | os.O_RDWR), "rb") as output:
        to_file = [(os.POSIX_SPAWN_DUP2, output.fileno(), number) for number in (1, 2)]
        process = os.posix_spawn(f"/bin/{command[0]}", command, os.environ, file_actions=to_file)
        status = os.waitpid(process, 0)[1]
        output.seek(0)
        return os.waitstatus_to_exitcode(status), output.read().decode("latin-1").strip()


def load_modules(group: str) -> None:
    """Load a group's modules, unless that was done. Most backups need only few of them."""
    order = Path(f"/modules/{group}.order")
    for name in order.read_text().split() if order.exists() else ():
        if (module := Path("/modules", name)).exists():
            run("insmod", str(module))
            module.unlink()  # The initrd takes memory.


class KernelLog:
    """``last`` has the newest messages about file systems."""

    def __init__(self) -> None:
        self.last: list[str] = []
        self._file = os.open("/dev/kmsg", os.O_RDONLY | os.O_NONBLOCK)
        self._lock = threading.Lock()
        self._broken: Failure | None = None
        self._damage = 0, ""

    def watch(self) -> Callable[[], None]:
        """Implement ``watch`` of ``Files``."""
        self.read()
        before = self._damage

        def check() -> None:
            self.read()
            if self._broken is not None:
                raise self._broken
            if self._damage != before:
                raise Failure(frames.UNREADABLE, f"the file system is damaged: {self._damage[1]}")

        return check

    def read(self) -> None:
        with self._lock:
            while True:
                try:
                    record = os.read(self._file, 8192).decode("latin-1")
                except BrokenPipeError:  # Older messages were overwritten.
                    continue
                except BlockingIOError:
                    return
                self._note(record.partition(";")[2].partition("\n")[0])

    def _note(self, message: str) -> None:
        if message.startswith("I/O error, dev vd"):
            self._broken = Failure(frames.IO_ERROR)
        elif "Invalidating snapshot" in message or "I/O error on dev zram" in message:
            self._broken = self._broken or Failure(frames.UNREADABLE, _OVERFLOW)
        elif message.startswith("EXT4-fs error") or (
            message.startswith("FAT-fs") and (" error" in message or " failed" in message)
        ):
            self._damage = self._damage[0] + 1, message
        if message.startswith(("EXT4-fs", "XFS", "BTRFS", "FAT-fs", "exFAT-fs")):
            self.last = [*self.last[-2:], message.partition("): ")[2] or message]

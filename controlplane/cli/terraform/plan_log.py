"""Records what a plan creates, changes and destroys, since Terraform shows one resource at a time.

Terraform plans a resource after those that it refers to. Each provider block has a process of its
own, so the entries are also written to a file, which the other processes of the run read.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from random import Random

# Longer than a saved plan stays usable.
RETENTION_S = 7 * 86400
# Among the fields of /proc/PID/stat that follow the command's name.
_START_TIME = 19


class PlanLog:
    """An entry is some words. ``id`` names this log, also for the apply of a saved plan."""

    def __init__(self, environ: Mapping[str, str], rng: Random) -> None:
        self._directory = Path(environ.get("TF_DATA_DIR") or ".terraform") / "novacron-plans"
        self._run = _run_id()
        self.id = f"{self._run}.{rng.getrandbits(64):x}"
        self._entries: set[str] = set()
        self._mutex = threading.Lock()

    def add(self, *words: str) -> None:
        entry = " ".join(words)
        # In a read-only directory, only this process knows the entry.
        with self._mutex, suppress(OSError):
            if entry in self._entries:
                return
            self._entries.add(entry)
            self._directory.mkdir(parents=True, exist_ok=True)
            with (self._directory / self.id).open("a") as file:
                file.write(f"{entry}\n")
            if len(self._entries) == 1:
                self._delete_old_logs()

    def has_own(self, *words: str) -> bool:
        return " ".join(words) in self._entries

    def count_own(self, *words: str) -> int:
        """Return how many entries of this process begin with some words."""
        with self._mutex:
            return sum(entry.startswith(" ".join((*words, ""))) for entry in self._entries)

    def has(self, *words: str) -> bool:
        """Return whether any provider block of this run has made an entry."""
        logs = self._directory.glob(f"{self._run}.*")
        return self.has_own(*words) or any(self.had(log.name, *words) for log in logs)

    def had(self, log_id: str, *words: str) -> bool:
        """Return whether one log has an entry; False if the log is gone."""
        try:
            return " ".join(words) in (self._directory / log_id).read_text().splitlines()
        except OSError:
            return False

    def _delete_old_logs(self) -> None:
        now_s = (self._directory / self.id).stat().st_mtime
        for log in self._directory.iterdir():
            if log.stat().st_mtime < now_s - RETENTION_S:
                log.unlink()


def _run_id() -> str:
    """Return Terraform's process id with its start time: each CI job may have the same id."""
    parent, started = os.getppid(), ""
    with suppress(OSError):
        started = Path(f"/proc/{parent}/stat").read_text().rpartition(")")[2].split()[_START_TIME]
    return f"{parent}-{started}"

"""Records what happens in a run, and its first failure."""

from __future__ import annotations

import collections
import threading
import time
import traceback
from collections.abc import Callable
from typing import TextIO

RECENT_LINES = 40


class Failed(Exception):
    """The run has failed; the history has the reason."""


class History:
    """Several threads share it. ``counts`` is printed at the end."""

    def __init__(self, file: TextIO) -> None:
        self.failure = ""
        self.failed = threading.Event()
        self.counts = collections.Counter[str]()
        self._file = file
        self._lines: list[str] = []
        self._subject = ""
        self._lock = threading.RLock()

    def note(self, text: str, count: str = "") -> None:
        with self._lock:
            line = f"{time.strftime('%H:%M:%S', time.gmtime())} {text}"
            print(line, file=self._file, flush=True)
            if not self.failure:
                self._lines.append(line)
            self.counts.update([count] if count else [])

    def fail(self, text: str, subject: str = "") -> None:
        """``subject`` is the name of the VM whose whole history explains the failure."""
        with self._lock:
            self.note(f"FAILED: {text}")
            if not self.failure:
                self.failure, self._subject = text, subject
                self.failed.set()

    def sleep(self, seconds: float) -> None:
        """Raises Failed as soon as any thread has found a failure."""
        if self.failed.wait(seconds):
            raise Failed

    def start(self, work: Callable[[], None]) -> threading.Thread:
        """Start a thread whose exception fails the run."""

        def guarded() -> None:
            try:
                work()
            except Failed:
                pass
            except Exception:
                self.fail(traceback.format_exc())

        thread = threading.Thread(target=guarded, daemon=True)
        thread.start()
        return thread

    def leading_to_failure(self) -> list[str]:
        earlier, recent = self._lines[:-RECENT_LINES], self._lines[-RECENT_LINES:]
        return [line for line in earlier if self._subject in line.split()] + recent

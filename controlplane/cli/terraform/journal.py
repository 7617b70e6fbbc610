"""Remembers the idempotency key of each creation until Terraform's state has the object.

A run that was killed, or that lost a response, leaves its keys behind. The next run sends the same
request with the same key, and gets the same object. Decision 73 has the cases.
"""

from __future__ import annotations

import fcntl
import hashlib
import secrets
import threading
from collections.abc import Mapping
from functools import cached_property
from pathlib import Path
from typing import BinaryIO

import msgspec

from shared.runtime import durable_files

# File names are hashes of requests, which may contain passwords.
DIRECTORY_MODE = 0o700
FILE_MODE = 0o600
# Of a key, as the offset of its lock: 60 bits fit a file offset.
_LOCK_DIGITS = 15


class CreationJournal:
    """One file for each creation, named ``REQUEST.KEY``; its content is the id, once known.

    A key is used by one creation at a time, also among the processes of provider aliases.
    """

    def __init__(self, environ: Mapping[str, str]) -> None:
        data = Path(environ.get("TF_DATA_DIR") or ".terraform")
        selected = data / "environment"
        workspace = environ.get("TF_WORKSPACE") or (selected.is_file() and selected.read_text())
        self._directory = data / "novacron" / str(workspace or "default").strip()
        self._mutex = threading.Lock()
        self._claimed: set[Path] = set()
        self._answered: list[Path] = []
        self._managed: set[str] = set()

    def claim(self, request: object) -> tuple[Path, bool]:
        """Return an entry, and whether it is new: an earlier run may have left one behind."""
        digest = hashlib.sha256(msgspec.json.encode(request, order="sorted")).hexdigest()
        with self._mutex:
            self._directory.mkdir(DIRECTORY_MODE, parents=True, exist_ok=True)
            for entry in sorted(self._directory.glob(f"{digest}.*")):
                if self._lock(entry) and entry.exists():
                    return entry, False
            entry = self._directory / f"{digest}.{secrets.token_hex(16)}"
            self._lock(entry)
        durable_files.write_new(entry, b"", FILE_MODE)
        return entry, True

    @staticmethod
    def key_of(entry: Path) -> str:
        return f"terraform{entry.suffix}"

    def record(self, entry: Path, object_id: str) -> bool:
        """Note what an entry's request made. Return False if a resource has that object already."""
        if object_id in self._managed:
            return False
        entry.write_text(object_id)
        return True

    def mark_answered(self, entry: Path) -> None:
        """Note that Terraform is told the id. It may still die before it has saved its state."""
        self._answered.append(entry)

    def mark_managed(self, object_id: str) -> None:
        """Note that Terraform's saved state has an object, so no creation may return it."""
        with self._mutex:
            self._managed.add(object_id)
            if entry := self._left_behind.get(object_id):
                entry.unlink(missing_ok=True)

    def close(self) -> None:
        """Forget the answered creations, as Terraform ends in order."""
        for entry in self._answered:
            entry.unlink(missing_ok=True)
        if self._claimed:
            self._locks.close()

    @cached_property
    def _left_behind(self) -> dict[str, Path]:
        entries = {}
        for entry in self._directory.glob("[0-9a-f]*.*"):
            try:
                entries[entry.read_text()] = entry
            except FileNotFoundError:
                continue
        return entries

    @cached_property
    def _locks(self) -> BinaryIO:
        """One file for all locks, since a run may create more objects than it may open files."""
        return (self._directory / "locks").open("ab", buffering=0)

    def _lock(self, entry: Path) -> bool:
        if entry in self._claimed:
            return False
        try:
            offset = int(entry.suffix[-_LOCK_DIGITS:], 16)
            fcntl.lockf(self._locks, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, offset)
        except (BlockingIOError, PermissionError):
            return False
        self._claimed.add(entry)
        return True

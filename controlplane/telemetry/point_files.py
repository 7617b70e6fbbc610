"""Stores usage history: a file of fixed places for each object, or the same in memory.

Nothing is synced: a power failure may cost the last minutes of each object, and never its file. All
methods block and are called through an ``Offload``.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterable
from pathlib import Path
from typing import Protocol

from shared.runtime.ids import looks_like_id

Piece = tuple[int, bytes]

_FILE_MODE = 0o600


class PointFiles(Protocol):
    """Files by the ids of their objects. Every method may raise OSError."""

    def objects(self) -> list[str]: ...

    def read(self, object_id: str, length: int = -1) -> bytes:
        """Return the begin of a file, or all of it; nothing if there is none."""
        ...

    def write(self, object_id: str, pieces: Iterable[Piece]) -> None:
        """Write pieces at their offsets, and create the file if necessary."""
        ...

    def remove(self, object_id: str) -> None: ...

    def free_bytes(self) -> int:
        """Return the free space of the disk."""
        ...


class PointFolder:
    """Implements ``PointFiles`` in a directory, which is created on first access."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder

    def objects(self) -> list[str]:
        self._folder.mkdir(exist_ok=True, mode=0o700)
        # A file system of its own also has the folder lost+found.
        return [path.name for path in self._folder.iterdir() if looks_like_id(path.name)]

    def read(self, object_id: str, length: int = -1) -> bytes:
        try:
            with self._path(object_id).open("rb", buffering=0) as file:
                return file.read(length)
        except FileNotFoundError:
            return b""

    def write(self, object_id: str, pieces: Iterable[Piece]) -> None:
        file = os.open(
            self._path(object_id), os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, mode=_FILE_MODE
        )
        try:
            for offset, data in pieces:
                os.pwrite(file, data, offset)
        finally:
            os.close(file)

    def remove(self, object_id: str) -> None:
        self._path(object_id).unlink(missing_ok=True)

    def free_bytes(self) -> int:
        self._folder.mkdir(exist_ok=True, mode=0o700)
        return shutil.disk_usage(self._folder).free

    def _path(self, object_id: str) -> Path:
        # Peers ask for objects by name: none may lead out of the folder.
        return self._folder / object_id.replace("/", "_")


class PointMemory:
    """Implements ``PointFiles`` without a disk."""

    def __init__(self) -> None:
        self._files: dict[str, bytearray] = {}

    def objects(self) -> list[str]:
        return list(self._files)

    def read(self, object_id: str, length: int = -1) -> bytes:
        file = self._files.get(object_id, b"")
        return bytes(file if length < 0 else file[:length])

    def write(self, object_id: str, pieces: Iterable[Piece]) -> None:
        file = self._files.setdefault(object_id, bytearray())
        for offset, data in pieces:
            file.extend(bytes(max(0, offset - len(file))))
            file[offset : offset + len(data)] = data

    def remove(self, object_id: str) -> None:
        self._files.pop(object_id, None)

    def free_bytes(self) -> int:
        return 1 << 62
